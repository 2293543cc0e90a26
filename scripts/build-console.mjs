/** Bundles the web console (src/console/ui) into dist/console/web, which the supervisor serves under /console/. */
import { fileURLToPath } from 'node:url'
import { build } from 'vite'

const path = (relative) => fileURLToPath(new URL(`../${relative}`, import.meta.url))

await build({
  configFile: false,
  root: path('src/console/ui'),
  base: '/console/',
  logLevel: 'warn',
  build: {
    outDir: path('dist/console/web'),
    emptyOutDir: true,
    // The Content-Security-Policy allows neither data URLs nor inline scripts.
    assetsInlineLimit: 0,
    modulePreload: false,
    rolldownOptions: { checks: { bundlerTimings: false } },
    reportCompressedSize: false,
    license: { fileName: 'THIRD-PARTY-LICENSES.md' },
  },
})
