/**
 * Locates the files of the installed product. No other module uses its own location, because the build moves its code into
 * bundles. `files` in package.json must include every path that is named here.
 *
 * @module
 */
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import type { EntryPoint } from './entry-points.ts'

/** The directory of package.json. This code runs two levels below it: in `dist/main`, or for unit tests in `dist/installation`. */
export const packageRoot = fileURLToPath(new URL('../..', import.meta.url))

/** The directory of the bundles. */
export const bundleDir = join(packageRoot, 'dist/main')

/** The directory of the console's browser application. */
export const consoleDir = join(packageRoot, 'dist/console/web')

/** The directory below which the agent's `.sql` files lie beside their TypeScript sources. */
export const sqlDir = join(packageRoot, 'src/node')

/** Returns the file from which a process or a worker thread starts. */
export const entryPointPath = (name: EntryPoint): string => join(bundleDir, `${name}.js`)
