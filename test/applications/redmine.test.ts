import { testApplication } from './compare.ts'
import { redmine } from './redmine.ts'

testApplication(redmine)
