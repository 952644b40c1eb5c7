// Package ordering delivers each sender's messages once, and in the order in which they were sent. A Reorderer does that
// for a subscription, and a Reader for stored messages. A Deduplicator drops the copies that arrive while a client has two
// connections.
//
// The package does no I/O and reads no clock. Its types are not safe for concurrent use.
package ordering
