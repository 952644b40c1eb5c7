// Package rosters checks the history of an encrypted room, a hash chain of signed member lists, against what a client has
// already accepted. That detects servers that roll the history back, rewrite it, or hide a part of it. It does no I/O.
package rosters
