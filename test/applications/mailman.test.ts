import { testApplication } from './compare.ts'
import { mailman } from './mailman.ts'

testApplication(mailman)
