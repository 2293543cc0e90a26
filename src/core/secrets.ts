/**
 * The cluster's secret, from which its processes derive their keys. `allwrite rotate` replaces it (ADR 91).
 *
 * A key that grants access is derived from `agentSecret`, and verified against {@link acceptedSecrets}. A value that is stored in the
 * data, or that users have recorded, is derived from {@link permanentSecret}, and must grant no access on its own.
 *
 * @module
 */

export interface ClusterSecrets {
  /** The current secret. It is also the password that the role `allwrite` gets when its server starts. */
  readonly agentSecret: string
  /** Set during a rotation: the next or the previous secret, which is accepted too. */
  readonly otherSecret?: string | undefined
  /** The secret with which the cluster was created. It is set by the first rotation. */
  readonly originalSecret?: string | undefined
}

/** Returns the secrets that a peer may be using, the current one first. */
export const acceptedSecrets = ({ agentSecret, otherSecret }: ClusterSecrets): readonly string[] =>
  otherSecret === undefined ? [agentSecret] : [agentSecret, otherSecret]

/** Returns the secret that no rotation changes. */
export const permanentSecret = ({ agentSecret, originalSecret }: ClusterSecrets): string =>
  originalSecret ?? agentSecret

/**
 * Logs in to a server as the role `allwrite`. During a rotation, the server may have either secret as its password.
 * @throws the error of the last attempt
 */
export async function withAgentPassword<Result>(
  { agentSecret, otherSecret }: ClusterSecrets,
  login: (password: string) => Promise<Result>,
): Promise<Result> {
  try {
    return await login(agentSecret)
  } catch (thrown) {
    if (otherSecret === undefined || !isWrongPassword(thrown)) throw thrown
    return login(otherSecret)
  }
}

/** Returns true if the `pg` driver has reported invalid_password. */
export const isWrongPassword = (thrown: unknown): boolean =>
  thrown instanceof Error && 'code' in thrown && thrown.code === '28P01'

/**
 * Wraps a function that reads credentials from a file which a rotation replaces. If a later read fails, for example because the
 * directory was deleted, the result is the last value.
 * @throws the error of the first read
 */
export function rereading<Value>(read: () => Value): () => Value {
  let last = read()
  return () => {
    try {
      last = read()
    } catch {
      // The process keeps working with the credentials that it has.
    }
    return last
  }
}
