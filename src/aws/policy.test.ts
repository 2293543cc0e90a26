import { equal, throws } from 'node:assert/strict'
import { test } from 'node:test'
import { emptyPolicy, isAllowed, parsePolicy } from './policy.ts'

const allow = (Action: unknown, Resource: unknown) => ({ Effect: 'Allow', Action, Resource })

test('a policy allows only the actions and resources that it names', () => {
  const policy = parsePolicy({
    Version: '2012-10-17',
    Statement: { Sid: 'a', ...allow('s3:Get*', 'arn:aws:s3:::a/in/*') },
  })
  equal(isAllowed(policy, 's3:GetObject', 'arn:aws:s3:::a/in/x/y.csv'), true)
  equal(isAllowed(policy, 'S3:getobject', 'arn:aws:s3:::a/in/'), true)
  equal(isAllowed(policy, 's3:PutObject', 'arn:aws:s3:::a/in/x'), false)
  equal(isAllowed(policy, 's3:GetObject', 'arn:aws:s3:::a/IN/x'), false)
  equal(isAllowed(policy, 's3:GetObject', 'arn:aws:s3:::a/in'), false)
  equal(isAllowed(emptyPolicy, 's3:GetObject', '*'), false)
})

test('Deny overrides Allow in either order', () => {
  const statements = [allow('*', '*'), { Effect: 'Deny', Action: ['s3:PutObject'], Resource: ['arn:aws:s3:::a/*'] }]
  for (const Statement of [statements, statements.toReversed()]) {
    equal(isAllowed(parsePolicy({ Statement }), 's3:PutObject', 'arn:aws:s3:::a/line\nbreak'), false)
    equal(isAllowed(parsePolicy({ Statement }), 's3:PutObject', 'arn:aws:s3:::b/x'), true)
  }
})

test('only * and ? are wildcards in a policy', () => {
  for (const [pattern, text, expected] of [
    ['a?c', 'a😀c', true],
    ['a?c', 'ac', false],
    ['a.c', 'abc', false],
    ['a*b*c', 'abxbcxc', true],
    ['a*b', 'a*xb', true],
    ['a*b', 'abx', false],
    ['a**', 'a', true],
    ['*a*a*a*a*a*a*a*a*b', 'a'.repeat(1024), false],
  ] as const)
    equal(isAllowed(parsePolicy({ Statement: allow('*', `arn:${pattern}`) }), 'a:b', `arn:${text}`), expected, pattern)
})

test('an unsupported or malformed policy element is rejected by name', () => {
  for (const [statement, message] of [
    [{ ...allow('*', '*'), Condition: {} }, /Statement\[0\] has the unsupported member "Condition"/],
    [{ Effect: 'Allow', NotAction: 's3:*', Resource: '*' }, /"NotAction"/],
    [{ ...allow('*', '*'), Effect: 'allow' }, /Effect must be "Allow" or "Deny"/],
    [allow('*', undefined), /Resource must be a non-empty string/],
    [allow([], '*'), /Action must not be empty/],
    [allow('GetObject', '*'), /Action must be/],
    [allow('*', ['*', 'bucket/*']), /Resource\[1\] must be "\*" or an ARN/],
    [allow('*', 'arn:aws:s3:::a/${aws:username}'), /policy variable/],
    [null, /must be a JSON object/],
  ] as const)
    throws(() => parsePolicy({ Statement: [statement] }), message)
  throws(() => parsePolicy({}), /Statement is missing/)
})

test('a statement for GovCloud or China applies, and a Deny applies in every partition', () => {
  const buckets = ['aws', 'aws-us-gov', 'aws-cn'].map((partition) => `arn:${partition}:s3:::a`)
  for (const written of buckets) {
    const policy = parsePolicy({
      Statement: [allow('*', `${written}/*`), { ...allow('*', `${written}/secret`), Effect: 'Deny' }],
    })
    for (const requested of buckets) {
      equal(isAllowed(policy, 's3:GetObject', `${requested}/open`), true)
      equal(isAllowed(policy, 's3:GetObject', `${requested}/secret`), false)
    }
  }
})
