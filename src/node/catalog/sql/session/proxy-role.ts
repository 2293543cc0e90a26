/** Derives the password of the role for the proxies' control connections (proxy-role.sql). */
import { createHmac } from 'node:crypto'
import { proxyKeys, proxyRole } from '../../../../login/proxy-token.ts'
import { defaultIterations } from '../../../../wire/pgwire/scram.ts'
import { verifierOfPassword } from '../../../../wire/pgwire/scram-client.ts'
import { sqlFile } from '../../sql-file.ts'

const saltBytes = 16

/** @param agentSecret the cluster's permanent secret, which is the same on all nodes, so that the role's verifier is the same too */
export const proxyRoleSql = (agentSecret: string): string => {
  const salt = createHmac('sha256', agentSecret).update('proxy salt').digest().subarray(0, saltBytes)
  const verifier = verifierOfPassword(proxyKeys(() => ({ agentSecret })).password, salt, defaultIterations)
  return (
    sqlFile('catalog/sql/session/encryption.sql') +
    sqlFile('catalog/sql/session/verifiers.sql') +
    sqlFile('catalog/sql/session/proxy-role.sql', { proxyRole, verifier })
  )
}
