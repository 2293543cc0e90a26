import { testApplication } from './compare.ts'
import { payload } from './payload.ts'

testApplication(payload)
