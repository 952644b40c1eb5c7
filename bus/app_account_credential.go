package bus

// The inbox prefixes that unibus itself uses in application accounts. Only a full grant may subscribe below them.
const (

	// CheckInboxPrefix is the inbox for the stored messages that are read to compare replicas. It is not below _INBOX,
	// because the server checks deny rules against the stored subject of such a message. No deny rule could then hide
	// the message from a subscription to _INBOX.>.
	CheckInboxPrefix = "_INBOX_unibus.check"
)
