import js from "@eslint/js"

const globals = ["Blob", "Buffer", "URL", "URLSearchParams", "btoa", "console", "crypto", "fetch", "process", "setTimeout"]

export default [js.configs.recommended, { languageOptions: { globals: Object.fromEntries(globals.map((name) => [name, "readonly"])) } }]
