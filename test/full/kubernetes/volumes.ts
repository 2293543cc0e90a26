/** Provides the volumes and the environment of a pod, as a kubelet does. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { chmodSync, chownSync, existsSync, mkdirSync, readFileSync, renameSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { ApiObject } from './control-plane.ts'

/** Returns an object of the pod's namespace. */
export type Get = (resource: string, name: string) => Promise<ApiObject>

const readSecret = async (get: Get, name: string): Promise<Record<string, string>> =>
  Object.fromEntries(
    Object.entries<string>((await get('secrets', name)).data).map(([key, value]) => [
      key,
      Buffer.from(value, 'base64').toString(),
    ]),
  )

export const environmentOf = async (get: Get, pod: ApiObject): Promise<Record<string, string>> => {
  const { env = [], envFrom = [] } = pod.spec.containers[0]
  const variables: Record<string, string> = {}
  for (const { secretRef } of envFrom) Object.assign(variables, await readSecret(get, secretRef.name))
  for (const { name, value, valueFrom: { fieldRef, secretKeyRef } = {} as ApiObject } of env) {
    assert(fieldRef === undefined || fieldRef.fieldPath === 'metadata.name')
    if (fieldRef !== undefined) variables[name] = pod.metadata.name
    else if (secretKeyRef !== undefined) variables[name] = (await readSecret(get, secretKeyRef.name))[secretKeyRef.key]!
    else variables[name] = value.replaceAll(/\$\((\w+)\)/g, (_: string, other: string) => variables[other])
  }
  return variables
}

/** Writes the current contents of the pod's ConfigMaps and Secrets. */
export const updateFiles = async (get: Get, dir: string, { metadata, spec }: ApiObject): Promise<void> => {
  for (const { name, configMap, secret } of spec.volumes ?? []) {
    if (configMap === undefined && secret === undefined) continue
    const data = secret ? await readSecret(get, secret.secretName) : (await get('configmaps', configMap.name))?.data
    mkdirSync(join(dir, metadata.uid, name), { recursive: true })
    for (const [key, text] of Object.entries<string>(data ?? {})) {
      const path = join(dir, metadata.uid, name, key)
      if (existsSync(path) && readFileSync(path, 'utf8') === text) continue
      writeFileSync(`${path}.new`, text, { mode: (secret ?? configMap).defaultMode })
      chownSync(`${path}.new`, 0, spec.securityContext.fsGroup)
      renameSync(`${path}.new`, path)
    }
  }
}

/** Returns the directory of each volume, or undefined while a claim is missing or is being deleted. */
export const prepareVolumes = async (
  get: Get,
  dir: string,
  pod: ApiObject,
): Promise<Map<string, string> | undefined> => {
  const volumes = new Map<string, string>()
  for (const { name, emptyDir, ephemeral, persistentVolumeClaim } of pod.spec.volumes ?? []) {
    const claim = persistentVolumeClaim && (await get('persistentvolumeclaims', persistentVolumeClaim.claimName))
    if (persistentVolumeClaim && (claim === undefined || claim.metadata.deletionTimestamp)) return undefined
    const path = claim ? join(dir, claim.metadata.uid) : join(dir, pod.metadata.uid, name)
    mkdirSync(claim ? join(path, 'lost+found') : path, { recursive: true })
    if (emptyDir || ephemeral) chmodSync(path, 0o1777)
    // Some storage drivers apply fsGroup to every file at every start, whatever fsGroupChangePolicy says.
    const applyGroup = 'chgrp -hR "$1" "$0"; chmod -R g+rw "$0"; find "$0" -type d -exec chmod g+xs {} +'
    if (claim) execFileSync('sh', ['-ec', applyGroup, path, String(pod.spec.securityContext.fsGroup)])
    volumes.set(name, path)
  }
  await updateFiles(get, dir, pod)
  return volumes
}
