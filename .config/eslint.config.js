// The lints of all JavaScript. scripts/lint-scripts.sh installs these modules and runs ESLint.
"use strict";

const fs = require("node:fs");
const js = require("@eslint/js");
const eslintScope = require("eslint-scope");
const espree = require("espree");
const globals = require("globals");

const PAGE = "services/gateway/src/http/page";
const ECMA_VERSION = 2023;

// Returns the names that a script declares for others, and those that it takes from others.
function readNames(path) {
  const tree = espree.parse(fs.readFileSync(path, "utf8"), { ecmaVersion: ECMA_VERSION, range: true });
  const scope = eslintScope.analyze(tree, { ecmaVersion: ECMA_VERSION }).globalScope;
  return { path, declared: scope.variables.map((it) => it.name), used: scope.through.map((it) => it.identifier.name) };
}

// The gateway joins the scripts of the status page into one scope. Each may use only the names of those before it.
function pageConfigs() {
  const includes = fs.readFileSync(`${PAGE}/mod.rs`, "utf8").matchAll(/include_str!\("([^"]+\.js)"\)/g);
  const scripts = [...includes].map(([, file]) => readNames(`${PAGE}/${file}`));

  return scripts.map(({ path, declared }, index) => {
    const earlier = scripts.slice(0, index).flatMap((script) => script.declared);
    const usedLater = scripts.slice(index + 1).flatMap((script) => script.used);
    const exported = declared.filter((name) => usedLater.includes(name));
    return {
      files: [path],
      languageOptions: { globals: Object.fromEntries(earlier.map((name) => [name, "writable"])) },
      rules: { "no-unused-vars": ["error", { ignoreRestSiblings: true, varsIgnorePattern: `^(${exported.join("|").replaceAll("$", "\\$")})$` }] },
    };
  });
}

const MARKUP_PROPERTIES = ["innerHTML", "outerHTML", "insertAdjacentHTML"];

module.exports = [
  js.configs.recommended,
  {
    languageOptions: { ecmaVersion: ECMA_VERSION, sourceType: "script", globals: globals.browser },
    rules: {
      eqeqeq: ["error", "smart"],
      "max-lines-per-function": ["error", 70],
      "max-params": ["error", 5],
      "no-empty": ["error", { allowEmptyCatch: true }],
      "no-restricted-properties": ["error", ...MARKUP_PROPERTIES.map((property) => ({ property, message: "Texts are untrusted: insert text nodes." }))],
      "no-var": "error",
    },
  },
  { files: [".config/*.js"], languageOptions: { sourceType: "commonjs" } },
  ...pageConfigs(),
];
