package protocol

// MaxAppFigures is the largest number of streams or consumers in one response.
const MaxAppFigures = 1000

// The keys in the metadata of a consumer or stream that state its [bus.AppIntent].
const (
	AppMaxRestKey = "unibus.max_rest" // a duration, such as 15m or 2d
	AppLossesKey  = "unibus.losses"   // "intended"
)

// CheckInboxPrefix is the inbox for the stored messages that unibus reads to compare replicas. Only a full grant may
// subscribe below it. It is not below _INBOX, because the server checks deny rules against the stored subject of such a
// message. No deny rule could then hide the message from a subscription to _INBOX.>.
const CheckInboxPrefix = "_INBOX_unibus.check"

// HubDomain is the JetStream domain through which the clients of a leaf node reach the streams of its account. The
// cluster's servers have no real domain: subject mappings in that account emulate it.
const HubDomain = "hub"

// ShareReplies matches the reply subjects that the exporter sees on requests from another account. Its responders must be
// allowed to publish there.
const ShareReplies = "_R_.>"
