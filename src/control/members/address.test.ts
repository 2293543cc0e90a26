import { equal, throws } from 'node:assert/strict'
import type { NetworkInterfaceInfo } from 'node:os'
import { test } from 'node:test'
import { parseHost, resolveListen } from './address.ts'

const interfacesWith = (...addresses: readonly string[]): NetworkInterfaceInfo[] =>
  ['127.0.0.1', 'fe80::1', ...addresses].map(
    (address, at) =>
      ({ address, internal: at === 0, family: address.includes(':') ? 'IPv6' : 'IPv4' }) as NetworkInterfaceInfo,
  )

test('"all addresses" means IPv6 on a machine without an IPv4 address', () => {
  equal(resolveListen('0.0.0.0', interfacesWith('2001:db8::5', '169.254.172.2')), '::')
  equal(resolveListen('0.0.0.0', interfacesWith('2001:db8::5', '192.0.2.5')), '0.0.0.0')
  equal(resolveListen('0.0.0.0', interfacesWith()), '0.0.0.0')
  equal(resolveListen('127.0.0.1', interfacesWith('2001:db8::5')), '127.0.0.1')
})

test('a host with a port is not mistaken for an IPv6 address', () => {
  equal(parseHost('2001:db8::5'), '2001:db8::5')
  throws(() => parseHost('db1:15441'), /invalid machine address/)
})
