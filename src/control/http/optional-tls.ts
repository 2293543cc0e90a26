/**
 * Lets an HTTP server accept both plain HTTP and HTTPS on one port. The first byte of a connection tells them apart.
 *
 * @module
 */
import type { Server } from 'node:http'
import type { Socket } from 'node:net'
import { createByteReader } from '../../login/byte-reader.ts'
import { startTls, type ClientCertificate, type TlsSource } from '../../login/tls.ts'
import { tlsHandshakeByte } from '../../wire/pgwire/startup.ts'

/** How long a client may take to send its first byte and complete the handshake, in ms. */
const handshakeMsMax = 60_000

const clientCertificates = new WeakMap<Socket, ClientCertificate>()

export const clientCertificateOf = (socket: Socket): ClientCertificate =>
  clientCertificates.get(socket) ?? { state: 'unchecked' }

/** @returns a function that closes the connections that the server has not received yet */
export function acceptTls(server: Server, tls: TlsSource): () => void {
  const httpListeners = server.listeners('connection')
  const pending = new Set<Socket>()
  const negotiate = async (socket: Socket): Promise<Socket> => {
    const reader = createByteReader(socket)
    const [first] = await reader.peek(1)
    const identity = first === tlsHandshakeByte ? await tls() : undefined
    socket.unshift(reader.release())
    if (identity === undefined) return socket
    const { secured, clientCertificate } = await startTls(socket, identity, 'http/1.1')
    clientCertificates.set(secured, clientCertificate)
    return secured
  }
  server.removeAllListeners('connection').on('connection', (socket) => {
    const timer = setTimeout(() => socket.destroy(), handshakeMsMax)
    pending.add(socket)
    socket.on('error', () => socket.destroy())
    negotiate(socket)
      .then((negotiated) => {
        if (negotiated.destroyed) return
        for (const listener of httpListeners) Reflect.apply(listener, server, [negotiated])
        negotiated.resume()
      })
      .catch(() => socket.destroy())
      .finally(() => {
        clearTimeout(timer)
        pending.delete(socket)
      })
  })
  return () => {
    for (const socket of pending) socket.destroy()
  }
}
