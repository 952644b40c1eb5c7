package bus

import "fmt"

// ConnectionLimit is the maximum number of connections that a grant lets one user have to an application account,
// across all nodes. 0 means that only the account's limit applies. At the limit, new logins are closed and open
// connections are kept.
type ConnectionLimit int

// MaxConnectionLimit is the largest ConnectionLimit, and the largest limit of an account.
const MaxConnectionLimit = 1_000_000

// Validate checks the range.
func (l ConnectionLimit) Validate() error {
	if l < 0 || l > MaxConnectionLimit {
		return E(Invalid, "invalid connection limit %d: it must be from 1 to %d", int(l), MaxConnectionLimit)
	}
	return nil
}

// Includes reports whether l allows as many connections as other.
func (l ConnectionLimit) Includes(other ConnectionLimit) bool {
	return l == 0 || (other != 0 && other <= l)
}

// String returns words such as "at most 5 connections".
func (l ConnectionLimit) String() string {
	switch l {
	case 0:
		return "no limit of connections"
	case 1:
		return "at most 1 connection"
	}
	return fmt.Sprintf("at most %d connections", int(l))
}
