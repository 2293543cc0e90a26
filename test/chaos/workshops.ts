/**
 * Runs mutants in parallel, each in its own copy of the product.
 *
 * @module
 */
import assert from 'node:assert/strict'
import { after, before } from 'node:test'
import { openPatchedBuild } from '#testing/mutants/patched-build.ts'
import type { Patch, PatchedBuild, PatchScope } from '#testing/mutants/patched-build.ts'

/** The number of mutants that run at once, which is the core count of the smallest machine. */
export const mutantConcurrency = 2

/** Runs `work` on a copy to which the patch has been applied. */
export type WithMutant = (
  patch: Patch,
  scope: PatchScope,
  work: (workshop: PatchedBuild) => Promise<void>,
) => Promise<void>

/** Registers the copies for all tests of the calling file; no more than {@link mutantConcurrency} may run at once. */
export const usePatchedBuilds = (): WithMutant => {
  const workshops: PatchedBuild[] = []
  const idle: PatchedBuild[] = []
  before(() => {
    for (let i = 0; i < mutantConcurrency; i++) workshops.push(openPatchedBuild())
    idle.push(...workshops)
  })
  after(() => {
    for (const workshop of workshops) workshop[Symbol.dispose]()
  })
  return async (patch, scope, work) => {
    const workshop = idle.pop()
    assert(workshop, 'concurrent tests do not outnumber the patched builds')
    try {
      await workshop.withMutant(patch, scope, () => work(workshop))
    } finally {
      idle.push(workshop)
    }
  }
}
