import { mount } from "@checkback/ui";
import { Router } from "wouter";
import { useHashLocation } from "wouter/use-hash-location";
import { App } from "./App";

// Addresses of pages begin with `#`, because the paths belong to the services.
mount(
  <Router hook={useHashLocation}>
    <App />
  </Router>,
);
