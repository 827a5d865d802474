import js from "@eslint/js";
import globals from "globals";
import typescript from "typescript-eslint";

export default [
  { ignores: ["**/target/", "**/.venv/", "worker/typescript/dist/", "examples/*/dist/"] },
  // These files are older than the check.
  { ignores: ["bench/js/{bullmq,common,pgboss}.mjs"] },
  js.configs.recommended,
  ...typescript.configs.recommended.map((config) => ({ ...config, files: ["**/*.ts"] })),
  { files: ["dashboard/**"], languageOptions: { globals: globals.browser } },
  { ignores: ["dashboard/**"], languageOptions: { globals: globals.node } },
  // The released signatures of the client use `any` for payloads and results.
  { files: ["examples/clients/windlass.ts"], rules: { "@typescript-eslint/no-explicit-any": "off" } },
];
