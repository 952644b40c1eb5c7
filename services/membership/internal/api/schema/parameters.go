package schema

import (
	"strconv"
	"strings"
)

// WildcardETag is the * of If-None-Match.
type WildcardETag string

// BlobTag is the ETag of a file: its SHA-256 in hex, in quotes.
type BlobTag string

// WorkloadName is the name of a workload login.
type WorkloadName string

// TopicFilter is a topic in which a token may be *, and the last one may be >.
type TopicFilter string

// NKeyList is one or more public nkeys, separated by commas.
type NKeyList string

// RevisionTag is the value of If-Match.
type RevisionTag string

// Revision returns the record revision that an If-Match header requires, or 0 if any revision will do.
func (t RevisionTag) Revision() uint64 {
	n, err := strconv.ParseUint(strings.Trim(string(t), `"`), 10, 64)
	if err != nil {
		return 0 // the header is missing or *
	}
	return n
}

// InviteID is the public id of an invite.
type InviteID string

// LoginTokenID is the public id of a login token.
type LoginTokenID string

// NodeName is the name of a node.
type NodeName string

// AuditActionPattern is the name of an action, or a prefix with a star.
type AuditActionPattern string

// AuditActor selects who made an audited request: a user's handle or key, or "direct" for changes made with unibusctl
// --direct.
type AuditActor string

// AuditResult is the result in an audit entry.
type AuditResult string
