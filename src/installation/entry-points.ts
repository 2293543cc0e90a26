/**
 * The product's processes and worker threads. The build bundles each into `dist/main/<name>.js` (scripts/build/bundle.mjs), and
 * code can start only those that are listed here (paths.ts).
 *
 * @module
 */

/** The source of each entry point, relative to `src`. */
export const entryPoints = {
  cli: 'main/cli.ts',
  template: 'main/template.ts',
  journal: 'main/journal.ts',
  agent: 'main/agent.ts',
  proxy: 'main/proxy.ts',
  link: 'main/link.ts',
  backup: 'main/backup.ts',
  replay: 'backup/replay/process.ts',
  'session-thread': 'node/clients/thread/worker.ts',
  'parser-thread': 'node/clients/long-sql/worker.ts',
  'aws-thread': 'node/features/aws/worker/main.ts',
  'proxy-thread': 'proxy/threads/worker.ts',
  'demo-thread': 'console/demo/worker.ts',
} as const

export type EntryPoint = keyof typeof entryPoints
