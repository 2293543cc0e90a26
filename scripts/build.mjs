/**
 * Builds the product. `npm install`, `npm pack`, an install from a git URL, the container image and the tests all run this
 * script and no other build of the product. It checks no types; `npm run build` does that first, and compiles the tests.
 */
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { bundleEntryPoints } from './build/bundle.mjs'
import { buildConsole } from './build/console.mjs'

const root = fileURLToPath(new URL('..', import.meta.url))

await Promise.all([bundleEntryPoints(root, join(root, 'dist/main')), buildConsole(root)])
