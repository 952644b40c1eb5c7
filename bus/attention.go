package bus

// Attention lists the problems of application accounts and their clients, the worst first, and what will expire.
// The health of the nodes is in [Cluster].
type Attention struct {
	Items []AttentionItem `json:"items"`
	Total int             `json:"total" doc:"The total number of problems. Only the first 100 are listed in items."`
	AppCoverage

	Expiries    []UpcomingExpiry `json:"expiries,omitzero" doc:"Access and credentials that will expire, up to 1,000. Those due for renewal come first, and the rest are sorted by time. Older releases omit this field."`
	ExpiryTotal int              `json:"expiry_total,omitzero" doc:"The total number of upcoming expiries, including any that aren't listed."`

	Sites []SiteStatus `json:"sites,omitzero" doc:"The remote sites that connect as leaf nodes, sorted by name. Older releases omit this field."`
}

// AttentionItem is one thing that somebody should look at. The field What contains names that applications have chosen:
// show it as text.
type AttentionItem struct {
	Kind     AttentionKind `json:"kind"`
	Urgent   bool          `json:"urgent" doc:"True if messages are being lost or rejected, or an application can't work."`
	What     string        `json:"what" doc:"A one-sentence description of the problem."`
	Next     string        `json:"next" doc:"A suggested next step, usually a command that shows more about the problem or fixes it."`
	Account  AppAccount    `json:"app_account,omitempty" doc:"The application account that the problem is in, if any."`
	Stream   string        `json:"stream,omitempty"`
	Consumer string        `json:"consumer,omitempty" doc:"The affected consumer. If several are affected, this is the one with the most serious problem."`
	User     Handle        `json:"user,omitempty" doc:"The username of the user that the problem involves, if any, such as one whose logins are rejected or who asked to delete a stream."`
	Room     RoomID        `json:"room,omitempty" doc:"If the problem is a room membership, webhook or read token that will soon expire, the ID of its room."`
}

// AttentionKind says what an AttentionItem is about. Later releases may add kinds.
type AttentionKind string

// The kinds of items about accounts, their streams and their consumers.
const (
	AttentionConsumerLosing    AttentionKind = "consumer_losing"
	AttentionConsumerStalled   AttentionKind = "consumer_stalled"
	AttentionConsumerBehind    AttentionKind = "consumer_behind"
	AttentionConsumerRepeating AttentionKind = "consumer_repeating"
	AttentionConsumerVanished  AttentionKind = "consumer_vanished"
	AttentionStreamFull        AttentionKind = "stream_full"
	AttentionStreamNearlyFull  AttentionKind = "stream_nearly_full"
	AttentionStreamUnavailable AttentionKind = "stream_unavailable"
	AttentionStreamLosing      AttentionKind = "stream_losing"
	AttentionStreamOverloaded  AttentionKind = "stream_overloaded"
	AttentionStreamUnmatched   AttentionKind = "stream_unmatched"
	AttentionStreamSilent      AttentionKind = "stream_silent"
	AttentionStreamDiverged    AttentionKind = "stream_diverged"
	AttentionStreamBehind      AttentionKind = "stream_behind"
	AttentionAccountNearLimit  AttentionKind = "account_near_limit"
	AttentionAccountReserved   AttentionKind = "account_reserved"
)
