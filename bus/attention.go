package bus

// Attention lists the problems of application accounts and their clients, the worst first, and what will expire.
// The health of the nodes is in [Cluster].
type Attention struct {
	Items []AttentionItem `json:"items"`
	Total int             `json:"total"` // Items has the first 100
	AppCoverage

	Expiries    []UpcomingExpiry `json:"expiries,omitzero" doc:"at most 1000: first those that are soon, and then by time; absent if the node runs an earlier release"`
	ExpiryTotal int              `json:"expiry_total,omitzero"`

	Sites []SiteStatus `json:"sites,omitzero" doc:"the remote sites that connect as leaf nodes, by name; absent if the node runs an earlier release"`
}

// AttentionItem is one thing that somebody should look at. The field What contains names that applications have chosen:
// show it as text.
type AttentionItem struct {
	Kind     AttentionKind `json:"kind"`
	Urgent   bool          `json:"urgent" doc:"messages are being lost or refused, or a program cannot work"`
	What     string        `json:"what" doc:"one sentence"`
	Next     string        `json:"next" doc:"the command that tells more"`
	Account  AppAccount    `json:"app_account,omitempty"`
	Stream   string        `json:"stream,omitempty"`
	Consumer string        `json:"consumer,omitempty" doc:"the worst one, if the item is about several"`
	User     Handle        `json:"user,omitempty"`
	Room     RoomID        `json:"room,omitempty"`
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
