// Package streamio reads and writes the streams of application accounts, for backups, restores and moves.
//
// A [Client] reads from any NATS cluster. A [Writer] makes a stream that behaves like its original from then on, in these steps:
//
//  1. [Writer.Upload] sends it to one server, with interim settings and paused consumers that cannot expire. For speed, one of many
//     messages gets there through a second server.
//  2. [Writer.ReadBack] compares it with what was sent.
//  3. [Writer.Replicate] gives it its other replicas.
//  4. [Writer.Open] gives it its own settings, and lets its consumers go on.
//  5. [Client.ReleaseConsumers] lets them expire again, when their programs can come back.
//
// The last three go by what the servers have, so a later run can repeat them. Origins must be open before their mirrors and sources are
// uploaded: see [InWaves]. What a stream cannot keep is named in [Writer.Notes].
package streamio
