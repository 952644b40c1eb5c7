// Package streamio reads and writes the JetStream streams of application accounts, for backups, restores and
// migrations.
//
// Use a [Client] to read from any NATS cluster. Use a [Writer] to recreate a stream so that it behaves like the
// original:
//
//  1. [Writer.Upload] sends the stream to one server, with temporary settings and with paused consumers that can't expire.
//     For speed, a stream with many messages is sent by way of a second server.
//  2. [Writer.ReadBack] checks that the stored stream matches what was sent.
//  3. [Writer.Replicate] adds the remaining replicas.
//  4. [Writer.Open] restores the original settings and resumes the consumers.
//  5. [Client.ReleaseConsumers] lets the consumers expire again. Call it once their applications can reconnect.
//
// Steps 3 to 5 start from the servers' current state, so they can be repeated after an interruption. Call [Writer.Open]
// for a stream before you upload any stream that mirrors or sources it (see [InWaves]). [Writer.Notes] reports anything
// that couldn't be preserved.
package streamio
