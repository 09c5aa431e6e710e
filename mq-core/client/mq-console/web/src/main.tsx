import { mount } from "@checkback/ui";
import { App } from "./App";
import "./console.css";

mount(<App />);
