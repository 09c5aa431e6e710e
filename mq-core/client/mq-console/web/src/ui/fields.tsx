// The fields of forms and the filters of lists.
import { type Text, useText } from "@checkback/ui";
import { Button, Input, type InputProps } from "antd";
import { type PropsWithChildren, type ReactNode, useId, useState } from "react";
import { mutate } from "swr";
import { Link, useLocation } from "wouter";
import { api, ONCE, useResponse } from "../api/client";
import { address, useQuery } from "./address";

interface FieldProps<Value = string> {
  label: string;
  value: Value;
  onChange: (value: Value) => void;
}

function Labelled({ label, children }: { label: ReactNode; children: (id: string) => ReactNode }) {
  const id = useId();
  return (
    <div className="field">
      <label htmlFor={id}>{label}</label>
      {children(id)}
    </div>
  );
}

export function Field({
  label,
  onChange,
  ...input
}: Omit<FieldProps, "label"> & Omit<InputProps, "onChange"> & { label: ReactNode }) {
  return (
    <Labelled label={label}>
      {(id) => <Input id={id} autoComplete="off" onChange={(event) => onChange(event.target.value)} {...input} />}
    </Labelled>
  );
}

type TimeBinding = Omit<FieldProps, "label">;

/** The two ends of a span. A form with an end before its beginning is not sent. */
export function TimeSpanFields({ since, until }: { since: TimeBinding; until: TimeBinding }) {
  const t = useText();
  const isReversed = Date.parse(since.value) > Date.parse(until.value);
  return (
    <>
      <Field label={t("From", "开始时间")} type="datetime-local" step={1} {...since} />
      <Field
        label={t("Until", "结束时间")}
        type="datetime-local"
        step={1}
        min={since.value}
        aria-invalid={isReversed}
        {...until}
      />
      {isReversed && (
        <p role="alert" className="bad">
          {t("From must not be after Until.", "开始时间不能晚于结束时间。")}
        </p>
      )}
    </>
  );
}

export function Lines({ label, value, onChange, rows, required }: FieldProps & { rows: number; required?: boolean }) {
  return (
    <Labelled label={label}>
      {(id) => <Input.TextArea {...{ id, value, rows, required }} onChange={(event) => onChange(event.target.value)} />}
    </Labelled>
  );
}

export function Choice<Value extends string>(props: FieldProps<Value> & { options: [Value, string][] }) {
  return (
    <Labelled label={props.label}>
      {(id) => (
        <select id={id} value={props.value} onChange={(event) => props.onChange(event.target.value as Value)}>
          {props.options.map(([value, name]) => (
            <option key={value} value={value}>
              {name}
            </option>
          ))}
        </select>
      )}
    </Labelled>
  );
}

/** A field that suggests the topics whose names contain its text. */
export function TopicField(field: FieldProps & { required?: boolean }) {
  const list = useId();
  const query = { search: field.value, limit: 20 };
  const { data } = useResponse(["suggested", query], () => api.GET("/api/topics", { params: { query } }), ONCE);
  return (
    <>
      <Field list={list} {...field} />
      <datalist id={list}>
        {data?.rows.map(({ name }) => (
          <option key={name} value={name} />
        ))}
      </datalist>
    </>
  );
}

/** Narrows a list while the operator types. The text is the parameter `name` of the page's address. */
export function Filter({ name = "search", label }: { name?: string; label: string }) {
  const { query, change } = useQuery();
  return (
    <Input
      className="filter"
      type="search"
      aria-label={label}
      placeholder={label}
      value={query[name] ?? ""}
      onChange={(event) => change({ [name]: event.target.value })}
    />
  );
}

/** Links that choose the parameter `name` of the page's address. The first one is the default. */
export function Tabs({ name, label, tabs }: { name: string; label: string; tabs: [value: string, name: Text][] }) {
  const t = useText();
  const { query, addressWith } = useQuery();
  const current = query[name] ?? tabs[0]?.[0];
  return (
    <nav aria-label={label} className="tabs">
      {tabs.map(([value, title]) => (
        <Link key={value} href={addressWith({ [name]: value })} aria-current={value === current || undefined}>
          {t(...title)}
        </Link>
      ))}
    </nav>
  );
}

/** Chooses the broker of a page whose numbers belong to one broker. */
export function BrokerChoice({ of }: { of?: { broker: string; brokers: string[] } }) {
  const t = useText();
  const { change } = useQuery();
  if (!of || of.brokers.length < 2) return null;
  const options = of.brokers.map((name): [string, string] => [name, name]);
  return (
    <Choice
      label={t("Broker", "Broker")}
      value={of.broker}
      options={options}
      onChange={(broker) => change({ broker })}
    />
  );
}

/** Returns the values of a form, and a function that ties a field to one of them. */
export function useValues<Values extends object>(initial: Values) {
  const [values, setValues] = useState(initial);
  const bind = <Name extends keyof Values>(name: Name) => ({
    value: values[name],
    onChange: (value: Values[Name]) => setValues((others) => ({ ...others, [name]: value })),
  });
  return [values, bind] as const;
}

/** A form whose values become the query of the page. */
export function Search({
  values,
  label,
  children,
}: PropsWithChildren<{ values: Record<string, string>; label: string }>) {
  const [path, navigate] = useLocation();
  const trimmed = Object.fromEntries(Object.entries(values).map(([name, value]) => [name, value.trim()]));
  return (
    <search className="panel">
      <form
        className="search"
        onSubmit={(event) => {
          event.preventDefault();
          navigate(address([path.slice(1)], trimmed));
          void mutate(() => true);
        }}
      >
        {children}
        <Button type="primary" htmlType="submit">
          {label}
        </Button>
      </form>
    </search>
  );
}
