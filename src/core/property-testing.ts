/**
 * fast-check as all our tests use it.
 *
 * @module
 */
import * as fc from 'fast-check'
import { testSeed } from './random-testing.ts'

fc.configureGlobal({
  seed: testSeed(),
  // Left to itself it draws ten items at most, whatever `maxLength` says: too few to fill a window or to grow a table.
  defaultSizeToMaxWhenMaxSpecified: true,
})

export { fc }
