// Package streamcopy copies one account's streams from an existing NATS cluster into a unibus application account, and
// compares the two sides. It only reads from the old cluster. Messages pass directly between the connections and are
// never written to a file.
//
// Operators can rehearse the copy while their applications still use the old cluster. A copied stream is therefore
// inactive at first: it accepts no messages and its consumers are paused. The package reads each copy back to verify
// it, and records it in a [Ledger]. The final run (migrate copy --final) activates the copies by giving them the
// settings of the original streams.
//
// An existing stream in unibus is replaced only if it has never held a message, or is an earlier copy that no
// application has used. If one stream fails, the others are still copied, except those that mirror or source it.
// Running the copy again does only the remaining work.
package streamcopy
