// Package seal implements the cryptography of encrypted rooms: keys, rosters,
// envelopes, messages and files, as bytes. docs/design/encryption.md specifies every format.
//
// Each user has an encryption key, derived from the seed of the identity and a
// counter, and signed by the identity (bus.EncryptionKey). A room passes through
// epochs. Each epoch has a random Key and a Roster, the signed list of the members
// who get this key. An owner in the previous roster signs the next one, which names
// the previous roster by its hash. Each member gets the key in an Envelope, which
// only that member can open. An envelope is valid for one room, epoch, roster,
// recipient and sender only. Senders encrypt messages with a key of the epoch and
// sign them.
//
// So the operators of the servers cannot read or forge a message, add somebody to a
// roster or make somebody an owner. They cannot move an envelope or a message to
// another place. A reader who remembers the newest roster notices an older one. Two
// readers who are shown different rosters notice it when they compare numbers
// (RoomFingerprint).
//
// docs/design/encryption.md lists the limits. The two most important: the key of an epoch
// opens all messages of that epoch, and a removed member keeps the old keys.
//
// All signed bytes begin with "unibus/v1/". No NATS nonce and no HTTP signature base
// begins like that. Every format has one spelling: a decoder accepts only the output
// of its encoder.
//
// The package does no I/O; only Sender, Tracker, File and Opener have state.
// Malformed input is Invalid, a missing proof is Unauthenticated, and a signature of
// somebody who may not sign is Forbidden. Roster, Key, Sender, Tracker and the
// functions are safe for concurrent use.
package seal
