import { previous } from './previous-release.ts'
import { describeRollingUpgrade } from './steps.ts'

describeRollingUpgrade(
  'a rolling upgrade from the previous release loses nothing, and can be reversed while the version is held',
  previous,
)
