// Package seal implements the cryptography and binary formats of end-to-end encrypted rooms. Most applications use it
// indirectly, through [unibus.internal/bus/client]. The formats are specified in docs/design/encryption.md.
//
// # Keys
//
// Each user has an encryption key (bus.EncryptionKey). It is derived from their identity's seed and a counter, and
// signed by that identity.
//
// A room's key changes over time, and each generation is called an epoch. An epoch has a random [Key] and a [Roster],
// the signed list of members who receive that key. Rosters form a chain: each contains the hash of the previous roster
// and is signed by an owner listed in it.
//
// Each member receives the key in an [Envelope] that only they can decrypt. An envelope is bound to one room, epoch,
// roster, recipient and sender. Senders encrypt their messages with a key from the epoch, and sign them.
//
// # Guarantees and limits
//
// Server operators can't read or forge messages, add anyone to a roster, or make anyone an owner. Nor can they reuse an
// envelope or message in a different context. A client that remembers the latest roster detects a rollback to an older
// one. Two members can check that they see the same roster by comparing fingerprints (see [RoomFingerprint]).
//
// Anyone with an epoch's key can read all messages from that epoch, and removed members keep the keys they already
// have. The specification lists the other limits.
//
// All signed data starts with "unibus/v1/", so it can't be confused with a NATS nonce or an HTTP signature base.
// Encodings are canonical: a decoder accepts only what its encoder produces.
//
// # Errors and concurrency
//
// Errors have the code bus.Invalid for malformed input, bus.Unauthenticated if authenticity can't be proven, and
// bus.Forbidden if the signer isn't authorized.
//
// The package does no I/O. Only Sender, Tracker, File and Opener are stateful. Roster, Key, Sender, Tracker and the
// package's functions are safe for concurrent use.
package seal
