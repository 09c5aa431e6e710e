import { Form, InputNumber, type InputNumberProps } from "antd";

/** A field of a form that needs a number: by default a whole one of at least 1. */
export function NumberField({ name, label, ...input }: InputNumberProps & { name: string; label: string }) {
  return (
    <Form.Item name={name} label={label} rules={[{ required: true }]}>
      <InputNumber min={1} precision={0} controls={false} style={{ width: "100%" }} {...input} />
    </Form.Item>
  );
}
