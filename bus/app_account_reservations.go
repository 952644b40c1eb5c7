package bus

// AppHeadroom is the space, in bytes, that an application account needs beyond what its streams reserve. nats-server checks the
// account's limit before a full stream discards anything, so three replicas of one more message must fit. This is enough for
// messages of 1 MiB.
const AppHeadroom = 4 << 20

// AppReservations says how far the streams of an application account can grow.
type AppReservations struct {
	Disk   AppReservation `json:"disk"`
	Memory AppReservation `json:"memory"`
}

// AppReservation describes the space that an account's streams need in one kind of storage, disk or memory. Sizes are
// in bytes, and every replica counts.
type AppReservation struct {
	Reserved   int64 `json:"reserved" doc:"The sum of the streams' max_bytes limits."`
	Unreserved int64 `json:"unreserved" doc:"The bytes stored in streams that have no max_bytes limit."`
	// Filling is set if a stream holds more than 80 % of its max_bytes, and is not meant to be full: it then refuses new messages,
	// as a bucket does, or discards messages that nobody has consumed.
	Filling bool `json:"filling" doc:"True if a stream is over 80% of its max_bytes, and will reject new messages or discard unread ones when it is full."`
}

// Needed returns the lowest account limit at which all streams can reach their max_bytes and still accept messages.
func (r AppReservation) Needed() int64 { return r.Reserved + r.Unreserved + AppHeadroom }

// LacksHeadroom reports whether the account limit is so low that a full stream could reject new messages instead of
// discarding old ones.
func (r AppReservation) LacksHeadroom(limit int64) bool { return r.Reserved > 0 && r.Needed() > limit }

// IsBounded reports whether the streams' own max_bytes keep the account below limit, so that high usage is not a
// problem. The streams without max_bytes may hold up to 80 % of the remaining space.
func (r AppReservation) IsBounded(limit int64) bool {
	left := limit - r.Reserved - AppHeadroom
	return r.Reserved > 0 && !r.Filling && left >= 0 && r.Unreserved <= left/5*4
}
