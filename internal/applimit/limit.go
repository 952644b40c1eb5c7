package applimit

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"

	"unibus.internal/bus"
	"unibus.internal/internal/jsapi"
)

// The blocks of an account in the configuration of nats-server.
const (
	JetStreamBlock = "jetstream"
	LimitsBlock    = "limits"
)

// Limit describes one limit of application accounts.
type Limit struct {
	Key  string // its name in the inventory, as a flag, in JSON and in metrics
	Help string // the usage of its flag
	// Default is the value for a row of the inventory that does not name the limit. A new limit has none, and so appears only for
	// the accounts that set it: existing rows, configurations and piped output must stay as they are.
	Default int64

	Block      string   // the block of nats-server that has Setting
	Setting    string   // the name that unibus writes
	Aliases    []string // the other names that nats-server accepts
	Claim      string   // its name in the JWT of an account
	TiersAddUp bool     // the limit is the sum of a JWT's tiers, and not the highest of them

	IsMeasured   bool   // the services count its usage
	WhenExceeded string // what happens to an account whose limit is lowered below its measured usage

	// Exactly one of these returns the limit's field. A size is a whole number of MB.
	size  func(*bus.AppAccountLimits) *int64
	count func(*bus.AppAccountLimits) *int

	// The rest is optional.
	label       string // see Label
	initial     int64  // see ForNewAccount
	backstop    func(declared int64) int64
	reservation func(*bus.AppReservations) bus.AppReservation
	inJetStream func(jsapi.AccountLimits) int64
}

// Label returns the name of the limit in tables and sentences.
func (l Limit) Label() string { return cmp.Or(l.label, l.Key) }

// IsSize reports whether the limit counts bytes.
func (l Limit) IsSize() bool { return l.size != nil }

// IsStorage reports whether the limit is on the space of streams. Every replica counts, and streams can reserve it.
func (l Limit) IsStorage() bool { return l.reservation != nil }

// IsOptional reports whether an account can be without the limit. Its value is then 0.
func (l Limit) IsOptional() bool { return l.Default == 0 }

// Get returns the limit's field of values, which are an account's limits or its usage.
func (l Limit) Get(values bus.AppAccountLimits) int64 {
	if l.IsSize() {
		return *l.size(&values)
	}
	return int64(*l.count(&values))
}

// Set changes the limit's field of values.
func (l Limit) Set(values *bus.AppAccountLimits, n int64) {
	if l.IsSize() {
		*l.size(values) = n
		return
	}
	*l.count(values) = int(n)
}

// Format writes a value as the inventory and nats-server do.
func (l Limit) Format(n int64) string {
	if l.IsSize() {
		return FormatSize(n)
	}
	return strconv.FormatInt(n, 10)
}

// FormatSize writes a size as the inventory and nats-server do, to both of which a GB is 2^30 bytes.
func FormatSize(bytes int64) string {
	if bytes%(1<<30) == 0 {
		return fmt.Sprintf("%dGB", bytes>>30)
	}
	return fmt.Sprintf("%dMB", bytes>>20)
}

// SettingNames returns all names that nats-server accepts for the limit. The aliases come first, so that a check sees one
// that was added by hand beside the generated setting.
func (l Limit) SettingNames() []string { return slices.Concat(l.Aliases, []string{l.Setting}) }

// ServerValue returns the value that nats-server gets for a declared one. It is higher if unibus enforces the limit itself.
func (l Limit) ServerValue(declared int64) int64 {
	if l.backstop == nil {
		return declared
	}
	return l.backstop(declared)
}

// Reservation returns what streams have reserved of the limit. ok is false if they cannot reserve it, or if all is nil.
func (l Limit) Reservation(all *bus.AppReservations) (r bus.AppReservation, ok bool) {
	if !l.IsStorage() || all == nil {
		return r, false
	}
	return l.reservation(all), true
}

// Of returns the limits that an account with these values has: all but the optional ones that it does not set.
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

// BySetting finds a limit by one of its names in a block of nats-server.
func BySetting(block, name string) (Limit, bool) {
	return find(func(l Limit) bool { return l.Block == block && slices.Contains(l.SettingNames(), name) })
}

// ByClaim finds a limit by its name in a JWT.
func ByClaim(claim string) (Limit, bool) {
	return find(func(l Limit) bool { return l.Claim == claim })
}

func find(matches func(Limit) bool) (Limit, bool) {
	for _, l := range All() {
		if matches(l) {
			return l, true
		}
	}
	return Limit{}, false
}

// Defaults returns the limits of an account whose row names none.
func Defaults() (values bus.AppAccountLimits) {
	for _, l := range All() {
		l.Set(&values, l.Default)
	}
	return values
}

// ForNewAccount returns the limits for a row that a command writes. They can be higher than the defaults, because the command
// also sets aside the space for them.
func ForNewAccount() (values bus.AppAccountLimits) {
	for _, l := range All() {
		l.Set(&values, cmp.Or(l.initial, l.Default))
	}
	return values
}

// Lacking returns a word of the inventory, such as disk=300MB, for each limit of JetStream that is lower than needed. The word has
// the advised value.
func Lacking(limits, needed, advised jsapi.AccountLimits) (words []string) {
	for _, l := range All() {
		if l.inJetStream == nil {
			continue
		}
		switch limit := l.inJetStream(limits); {
		case limit < 0, l.inJetStream(needed) <= limit:
		case l.IsSize():
			words = append(words, fmt.Sprintf("%s=%dMB", l.Key, (l.inJetStream(advised)+1<<20-1)>>20))
		default:
			words = append(words, fmt.Sprintf("%s=%d", l.Key, l.inJetStream(advised)))
		}
	}
	return words
}
