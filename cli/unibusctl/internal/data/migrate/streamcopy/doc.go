// Package streamcopy copies one account's streams from an existing NATS cluster into a unibus application account, and
// compares the two sides. It only reads from the old cluster. Messages pass directly between the connections and are
// never written to a file.
//
// A new copy is inactive: it accepts no messages and its consumers are paused. It is read back for verification and
// recorded in a [Ledger]. Only the final run (migrate copy --final) activates it by restoring its original settings.
//
// An existing stream in unibus is replaced only if it has never held a message, or is an unused copy. If one stream
// fails, the others are still copied, except those that mirror or source it. Running the copy again does only the
// remaining work.
package streamcopy
