import { testApplication } from './compare.ts'
import { tryton } from './tryton.ts'

testApplication(tryton)
