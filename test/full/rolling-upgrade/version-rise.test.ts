import { unversioned } from './previous-release.ts'
import { describeRollingUpgrade } from './steps.ts'

describeRollingUpgrade(
  'a rolling upgrade from release 0.3.0 writes its formats until the cluster version rises',
  unversioned,
)
