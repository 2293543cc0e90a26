import { testApplication } from './compare.ts'
import { unleash } from './unleash.ts'

testApplication(unleash)
