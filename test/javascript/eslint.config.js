import js from "@eslint/js";
import globals from "globals";

const webUI = "cli/unibusctl/internal/ui/web/**";

export default [
  js.configs.recommended,
  {
    linterOptions: { reportUnusedDisableDirectives: "error" },
    rules: { eqeqeq: "error", "no-eval": "error", "no-implied-eval": "error", "no-var": "error", "prefer-const": "error" },
  },
  { files: [webUI], languageOptions: { globals: globals.browser } },
  { ignores: [webUI], languageOptions: { globals: globals.node } },
];
