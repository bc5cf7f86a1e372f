// Starts the dashboard. This is a separate file because the Content-Security-Policy forbids inline scripts.
import init from "./web.js";

init({ module_or_path: "web_bg.wasm" });
