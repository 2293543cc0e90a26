/** Bundles the web console (src/console/ui) into dist/console/web, which the supervisor serves under /console/. */
import { join } from 'node:path'
import { build } from 'vite'

/** @param {string} root the directory of package.json */
export async function buildConsole(root) {
  await build({
    configFile: false,
    root: join(root, 'src/console/ui'),
    base: '/console/',
    logLevel: 'warn',
    build: {
      outDir: join(root, 'dist/console/web'),
      emptyOutDir: true,
      // The Content-Security-Policy allows neither data URLs nor inline scripts.
      assetsInlineLimit: 0,
      modulePreload: false,
      rolldownOptions: { checks: { bundlerTimings: false } },
      reportCompressedSize: false,
      license: { fileName: 'THIRD-PARTY-LICENSES.md' },
    },
  })
}
