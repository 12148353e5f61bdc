// Paths are relative to the root of the repository, where scripts/lint-javascript runs eslint.

import js from "@eslint/js";
import globals from "globals";

export default [
  { ignores: ["server/console/vendor/"] },
  js.configs.recommended,
  { files: ["server/console/**"], languageOptions: { globals: globals.browser } },
  { files: ["scripts/console/**"], languageOptions: { globals: globals.node } },
  {
    rules: {
      eqeqeq: ["error", "always", { null: "ignore" }],
      "max-lines": ["error", 400],
      "max-lines-per-function": ["error", { max: 70, skipBlankLines: true, skipComments: true }],
      "no-eval": "error",
      "no-var": "error",
      "prefer-const": "error",
    },
  },
];
