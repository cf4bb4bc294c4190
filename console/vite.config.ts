import { defineConfig } from "vite";

// The bundle is committed, so that building the server needs no Node.js.
export default defineConfig({
  base: "/console/",
  build: {
    outDir: "../crates/http/console",
    emptyOutDir: true,
    license: { fileName: "licenses.txt" },
    rolldownOptions: { output: { entryFileNames: "console.js", assetFileNames: "console[extname]" } },
  },
});
