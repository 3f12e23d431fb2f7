// The rules for the repository's JavaScript. `cargo verify` copies this file to the directory in which it installs ESLint.

import js from "@eslint/js";

const markup = ["innerHTML", "outerHTML", "insertAdjacentHTML", "setHTMLUnsafe", "srcdoc"];

export default [
  js.configs.recommended,
  {
    rules: {
      // TypeScript checks this, and knows the browser's globals.
      "no-undef": "off",
      eqeqeq: "error",
      "max-lines-per-function": ["error", 80],
      "no-eval": "error",
      "no-var": "error",
      "prefer-const": "error",
      "no-restricted-properties": [
        "error",
        ...markup.map((property) => ({ property, message: "Names and tags must stay text; use el() from dom.js." })),
      ],
    },
  },
];
