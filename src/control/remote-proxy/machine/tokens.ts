/**
 * Creates and revokes the cluster's proxy tokens.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import { rereading } from '../../../core/secrets.ts'
import { readSecretFile } from '../../config/option-files.ts'
import type { LiveClusterParts } from '../../cluster-parts.ts'
import { formatToken, generateToken, peerTokenName, tokenNamePattern, tokenOfPeerSecret, verifierOf } from '../token.ts'
import { changeField } from '../../registry/registry-cache.ts'
import type { Verifier } from '../../model/remote-proxies.ts'

/** Every machine reads the verifiers once a second, with the registry. */
const tokensMax = 100
const refreshMsMax = 5_000

export class ProxyTokens {
  readonly #parts: LiveClusterParts
  readonly #readPeerVerifier: () => Verifier | undefined
  #peerVerifier: Verifier | undefined

  constructor(parts: LiveClusterParts) {
    const { peers } = parts.options
    this.#parts = parts
    this.#readPeerVerifier = rereading(() => peers && verifierOf(tokenOfPeerSecret(readSecretFile(peers.secretFile))))
    this.rereadPeerSecret()
  }

  rereadPeerSecret(): void {
    this.#peerVerifier = this.#readPeerVerifier()
  }

  /** The verifiers of the valid tokens. */
  get verifiers(): readonly Verifier[] {
    const { verifiers = [], revokedPeerKey } = this.#parts.machines.registry.now().proxyTokens ?? {}
    const peer = this.#peerVerifier
    return peer === undefined || peer.storedKey === revokedPeerKey ? verifiers : [peer, ...verifiers]
  }

  /**
   * Returns the command line that starts a proxy with a new token.
   * @param address as for a join token
   */
  async create(name: string, address: string | undefined): Promise<string> {
    const { cluster, machines } = this.#parts
    if (!tokenNamePattern.test(name) || name === peerTokenName)
      throw new AllwriteError('configuration', `invalid name for a proxy token: ${JSON.stringify(name)}`, {
        detail: `Expected up to 63 lower-case letters, digits and hyphens. The name "${peerTokenName}" is reserved.`,
      })
    // The first join token starts the link.
    if (cluster.file.machine === undefined || address !== undefined) await machines.makeToken(address)
    const token = generateToken(name)
    const verifier = verifierOf(token)
    await changeField(machines.registry, 'proxyTokens', (before) => {
      const others = (before?.verifiers ?? []).filter(({ storedKey }) => storedKey !== verifier.storedKey)
      if (others.some((other) => other.name === name))
        throw new AllwriteError('configuration', `proxy token "${name}" already exists`, {
          hint: `Choose another name, or first run "allwrite token --revoke ${name}".`,
        })
      if (others.length >= tokensMax)
        throw new AllwriteError('configuration', `the cluster has the maximum of ${tokensMax} proxy tokens`, {
          hint: 'Any number of proxies can share a token.',
        })
      return { ...before, verifiers: [...others, verifier] }
    })
    const peers = machines.registry
      .now()
      .machines.map(({ host, port }) => `${host.includes(':') ? `[${host}]` : host}:${port}`)
    return `allwrite proxy --peers ${peers.join(',')} --token ${formatToken(token)}`
  }

  async revoke(name: string): Promise<void> {
    const { machines } = this.#parts
    await machines.registry.refresh(AbortSignal.timeout(refreshMsMax))
    const revoked = this.verifiers.find((verifier) => verifier.name === name)
    if (revoked === undefined)
      throw new AllwriteError('configuration', `proxy token ${JSON.stringify(name)} does not exist`, {
        hint: '"allwrite status" lists the tokens.',
      })
    await changeField(machines.registry, 'proxyTokens', (before) => ({
      ...before,
      verifiers: (before?.verifiers ?? []).filter((verifier) => verifier.name !== name),
      ...(name === peerTokenName && { revokedPeerKey: revoked.storedKey }),
    }))
  }
}
