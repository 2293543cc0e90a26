/** Enforces the ingress rules of NetworkPolicies with nftables. It supports only selectors with `matchLabels`. */
import { execFileSync } from 'node:child_process'
import type { Host } from '#testing/test-bed/network-namespaces.ts'
import type { ApiObject } from './control-plane.ts'

interface Pod {
  readonly host: Host
  readonly object: ApiObject
}

export const hasLabels = ({ object }: Pod, labels: object): boolean =>
  Object.entries(labels).every(([label, value]) => object.metadata.labels?.[label] === value)

const installed = new WeakMap<Pod, string>()

const rulesOf = ({ ports, from }: ApiObject, pods: readonly Pod[]): readonly string[] => {
  const ranges = ports.map(({ port, endPort }: ApiObject) => (endPort ? `${port}-${endPort}` : port))
  const accept = `tcp dport { ${ranges.join(', ')} } accept`
  if (from === undefined) return [accept]
  return pods
    .filter((pod) => from.some(({ podSelector }: ApiObject) => hasLabels(pod, podSelector.matchLabels)))
    .map(({ host }) => `ip saddr ${host.address} ${accept}`)
}

export const enforcePolicies = (policies: readonly ApiObject[], pods: readonly Pod[]): void => {
  for (const pod of pods) {
    const selecting = policies.filter(({ spec }) => hasLabels(pod, spec.podSelector.matchLabels))
    const rules = [
      'type filter hook input priority 0',
      'iif lo accept',
      ...selecting.flatMap(({ spec }) => spec.ingress).flatMap((rule) => rulesOf(rule, pods)),
      ...(selecting.length > 0 ? ['tcp flags & (syn | ack) == syn drop'] : []),
    ].join('; ')
    if (installed.get(pod) === rules) continue
    installed.set(pod, rules)
    const [program = '', ...words] = pod.host.enter
    execFileSync(program, [...words, 'nft', `flush ruleset; table ip pod { chain allowed { ${rules}; }; }`])
  }
}
