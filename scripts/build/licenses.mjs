/** Collects the licenses that must accompany the libraries in a bundle. */
import { readFileSync, readdirSync } from 'node:fs'
import { join } from 'node:path'

/** Returns a Markdown page with the license of each package that has one of these modules. */
export function licensesOf(modulePaths) {
  const dirs = new Set(modulePaths.flatMap((path) => /^.*\/node_modules\/(?:@[^/]+\/)?[^/]+(?=\/)/.exec(path) ?? []))
  const sections = [...dirs].map((dir) => {
    const { name, version, license } = JSON.parse(readFileSync(join(dir, 'package.json'), 'utf8'))
    const files = readdirSync(dir).filter((file) => /^(?:licen[cs]e|copying|notice)/i.test(file))
    const texts = files.toSorted().map((file) => readFileSync(join(dir, file), 'utf8').trim())
    return [`## ${name} ${version} (${license})`, ...texts].join('\n\n')
  })
  return `# Licenses of the bundled libraries\n\n${sections.toSorted().join('\n\n')}\n`
}
