import { Alert, Button } from "antd";
import { Component, type PropsWithChildren } from "react";
import { useText } from "./preferences";

/** Stands for a page whose script did not arrive, for example because its server has just ended. */
export class LoadFailure extends Component<PropsWithChildren> {
  state = { hasFailed: false };

  static getDerivedStateFromError() {
    return { hasFailed: true };
  }

  render() {
    return this.state.hasFailed ? <Reload /> : this.props.children;
  }
}

function Reload() {
  const t = useText();
  const reload = <Button onClick={() => location.reload()}>{t("Load it again", "重新加载")}</Button>;
  return <Alert type="error" title={t("This page could not be shown.", "无法显示此页面。")} action={reload} />;
}
