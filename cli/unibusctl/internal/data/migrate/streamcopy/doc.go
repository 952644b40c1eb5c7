// Package streamcopy copies the streams of one account from a plain NATS cluster into an application account, and compares both sides.
//
// Messages go from one connection to the other, and never to a file. The old cluster gets only requests that read.
//
// Each copy begins inert: it takes no messages, and its consumers are paused. It is read back, and noted in a [Ledger]. Only the final
// run then gives it its own settings. A stream in unibus is replaced only if it has never had a message, or is a copy that nobody has used.
// A stream that fails keeps no other from being copied, except those that mirror or source it, and a repeated run does only what is left.
package streamcopy
