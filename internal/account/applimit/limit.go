package applimit

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/jsapi"
)

// The blocks within an account's section of the nats-server configuration.
const (
	JetStreamBlock = "jetstream"
	LimitsBlock    = "limits"
)

// MaxCount is the highest value of a limit that counts something, such as streams or consumers.
const MaxCount = 1_000_000

// FitsNoAccount reports whether a stream's max_consumers setting is higher than any account's consumer limit can be.
// nats-server rejects a stream whose setting exceeds that limit, so such a stream must be recreated without it. That
// allows no additional consumers, because the account's lower limit applies to the stream.
func FitsNoAccount(maxConsumers int) bool { return maxConsumers > MaxCount }

// Limit describes one limit of application accounts.
type Limit struct {
	Key  string // its name in the inventory, as a flag, in JSON and in metrics
	Help string // the help text of its flag
	// Default applies to an account whose row in the inventory (nodes.env) doesn't set the limit. A new limit must have
	// no default, so that it appears only for accounts that set it: existing rows, configurations and piped output must
	// stay as they are.
	Default int64

	Block        string   // the nats-server configuration block that contains Setting
	Setting      string   // the name that unibus writes
	Aliases      []string // the other names that nats-server accepts
	JWTClaim     string   // its name in an account JWT
	SumsJWTTiers bool     // the limit is the sum of a JWT's tiers, rather than the highest tier

	IsUsageMeasured bool   // the services count its usage
	WhenExceeded    string // what happens to an account whose limit is lowered below its measured usage

	// Exactly one of size and count is set. It returns a pointer to the limit's field. A size is in bytes, and is
	// always a whole number of MB.
	size  func(*bus.AppAccountLimits) *int64
	count func(*bus.AppAccountLimits) *int

	// The rest is optional.
	label           string                     // see Label
	newAccountValue int64                      // see ForNewAccount
	raiseForServer  func(declared int64) int64 // see ServerValue
	reservation     func(*bus.AppReservations) bus.AppReservation
	jetStreamValue  func(jsapi.AccountLimits) int64
}

// Label returns the name of the limit in tables and sentences.
func (l Limit) Label() string { return cmp.Or(l.label, l.Key) }

// IsSize reports whether the limit counts bytes.
func (l Limit) IsSize() bool { return l.size != nil }

// IsStorage reports whether the limit applies to the space that streams use. Every replica counts, and streams can
// reserve space.
func (l Limit) IsStorage() bool { return l.reservation != nil }

// IsOptional reports whether an account can be without the limit. Its value is then 0.
func (l Limit) IsOptional() bool { return l.Default == 0 }

// Get returns this limit's field from values, which hold either an account's limits or its usage.
func (l Limit) Get(values bus.AppAccountLimits) int64 {
	if l.IsSize() {
		return *l.size(&values)
	}
	return int64(*l.count(&values))
}

// Set stores n in this limit's field of values.
func (l Limit) Set(values *bus.AppAccountLimits, n int64) {
	if l.IsSize() {
		*l.size(values) = n
		return
	}
	*l.count(values) = int(n)
}

// Format formats a value of this limit in the notation of the inventory and nats-server.
func (l Limit) Format(n int64) string {
	if l.IsSize() {
		return FormatSize(n)
	}
	return strconv.FormatInt(n, 10)
}

// FormatSize formats a size in the notation of the inventory and nats-server, where a GB is 2^30 bytes.
func FormatSize(bytes int64) string {
	if bytes%(1<<30) == 0 {
		return fmt.Sprintf("%dGB", bytes>>30)
	}
	return fmt.Sprintf("%dMB", bytes>>20)
}

// SettingNames returns all names that nats-server accepts for the limit.
func (l Limit) SettingNames() []string { return slices.Concat(l.Aliases, []string{l.Setting}) }

// ServerValue returns the value to configure in nats-server for a declared limit. It is higher than declared if unibus
// enforces the limit itself.
func (l Limit) ServerValue(declared int64) int64 {
	if l.raiseForServer == nil {
		return declared
	}
	return l.raiseForServer(declared)
}

// Reservation returns how much of this limit streams have reserved. ok is false if the limit can't be reserved, or if
// all is nil.
func (l Limit) Reservation(all *bus.AppReservations) (r bus.AppReservation, ok bool) {
	if !l.IsStorage() || all == nil {
		return r, false
	}
	return l.reservation(all), true
}

// Of returns the limits that apply to an account with these values, which is every limit except optional ones that are
// unset.
func Of(values bus.AppAccountLimits) []Limit {
	return slices.DeleteFunc(All(), func(l Limit) bool { return l.IsOptional() && l.Get(values) == 0 })
}

// Keys returns the key of each limit.
func Keys() (keys []string) {
	for _, l := range All() {
		keys = append(keys, l.Key)
	}
	return keys
}

// ByKey finds a limit by its name in the inventory.
func ByKey(key string) (Limit, bool) {
	return find(func(l Limit) bool { return l.Key == key })
}

// BySetting finds a limit by any of its names in the given block of the nats-server configuration.
func BySetting(block, name string) (Limit, bool) {
	return find(func(l Limit) bool { return l.Block == block && slices.Contains(l.SettingNames(), name) })
}

// ByClaim finds a limit by its name in a JWT.
func ByClaim(claim string) (Limit, bool) {
	return find(func(l Limit) bool { return l.JWTClaim == claim })
}

func find(matches func(Limit) bool) (Limit, bool) {
	for _, l := range All() {
		if matches(l) {
			return l, true
		}
	}
	return Limit{}, false
}

// Defaults returns the limits of an account whose inventory row sets none.
func Defaults() (values bus.AppAccountLimits) {
	for _, l := range All() {
		l.Set(&values, l.Default)
	}
	return values
}

// ForNewAccount returns the limits that a command writes into the inventory for a new account. They can be higher than
// the defaults, because the command also reserves the space for them.
func ForNewAccount() (values bus.AppAccountLimits) {
	for _, l := range All() {
		l.Set(&values, cmp.Or(l.newAccountValue, l.Default))
	}
	return values
}

// Lacking returns an inventory setting, such as "disk=300MB", for each JetStream limit of an account that is too low.
// limits holds the account's current limits, needed the minimum, and advised the values to suggest, which may be
// higher.
func Lacking(limits, needed, advised jsapi.AccountLimits) (settings []string) {
	for _, l := range All() {
		if l.jetStreamValue == nil {
			continue // not a JetStream limit
		}

		switch limit := l.jetStreamValue(limits); {
		case limit < 0, l.jetStreamValue(needed) <= limit: // unlimited, or high enough
		case l.IsSize():
			// Round up to a whole number of MB.
			settings = append(settings, fmt.Sprintf("%s=%dMB", l.Key, (l.jetStreamValue(advised)+1<<20-1)>>20))
		default:
			settings = append(settings, fmt.Sprintf("%s=%d", l.Key, l.jetStreamValue(advised)))
		}
	}
	return settings
}
