package applied

import (
	"cmp"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/bytesize"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

// Effect says what a change does to those who use the cluster.
type Effect string

const (
	Adds   Effect = "adds"   // something new, which takes nothing away
	Raises Effect = "raises" // a higher limit
	Ends   Effect = "ends"   // access ends
	Alters Effect = "alters" // anything else
)

// Change is a difference between two configurations, in an operator's words.
type Change struct {
	Item   Item   `json:"item"`
	Effect Effect `json:"effect"`
	Text   string `json:"text"`
}

// IsHarmless reports whether the change is known to take nothing from anybody.
func (c Change) IsHarmless() bool { return c.Effect == Adds || c.Effect == Raises }

// Texts returns the text of each change.
func Texts(changes []Change) (texts []string) {
	for _, c := range changes {
		texts = append(texts, c.Text)
	}
	return texts
}

// Diff returns the changes that lead from one configuration to another.
func Diff(before, after Items) (changes []Change) {
	for _, item := range differing(before, after) {
		effect, text := describe(item, before[item], after[item])
		changes = append(changes, Change{item, effect, text})
	}
	return changes
}

// describe writes "account NAME" wherever it means one, by which the audit log finds the entries about an account.
func describe(item Item, before, after string) (Effect, string) {
	switch item.Kind() {
	case Account, Node:
		return describeRow(item, before, after)
	case Share:
		s, _ := bus.ParseShare(item.Name()) // at worst the accounts are named only in the row
		what := strings.TrimPrefix(item.Name(), fmt.Sprintf("from=%s to=%s ", s.From, s.To))
		text := fmt.Sprintf("the share from account %s to account %s: %s", s.From, s.To, what)
		if after == "" {
			return Ends, "end " + text
		}
		return Adds, "add " + text
	case Setting:
		return describeSetting(item.Name(), before, after)
	case NATSConf:
		return describeNATSConf(before, after)
	case Key:
		return Alters, "change the secret " + item.Name()
	case Offsite:
		return Alters, "backups: install the secret " + item.Name()
	case CA:
		return Alters, "change the " + item.Name() + " CA"
	case Program:
		return Alters, "replace " + item.Name()
	case Templates:
		return Alters, "generate the configuration as this release does"
	case Rollback:
		return Alters, "undo the rollback " + before
	}
	return Alters, "change " + string(item) // of a later release
}

func describeRow(item Item, before, after string) (Effect, string) {
	switch {
	case before == "":
		return Adds, fmt.Sprintf("add %s: %s", item, after)
	case after == "":
		return Ends, fmt.Sprintf("remove %s", item)
	}
	isRaised, text := compareValues(parsePairs(strings.Fields(before)), parsePairs(strings.Fields(after)))
	if isRaised && item.Kind() == Account {
		return Raises, fmt.Sprintf("raise %s: %s", item, text)
	}
	return Alters, fmt.Sprintf("change %s: %s", item, text)
}

// plainValuePattern matches the values that a plan and the audit log may repeat. A command or a URL may hold a password.
var plainValuePattern = regexp.MustCompile(`^[\w.,:*-]{0,60}$`)

func describeSetting(key, before, after string) (Effect, string) {
	if key == inventory.MetricsHashesKey {
		isGone := func(hash string) bool { return !strings.Contains(after, hash) }
		if slices.ContainsFunc(strings.FieldsFunc(before, func(r rune) bool { return r == ',' || r == ' ' }), isGone) {
			return Ends, "remove a secret with which Prometheus scrapes the nodes"
		}
		return Adds, "let Prometheus scrape the nodes with a new secret"
	}
	if !plainValuePattern.MatchString(before) || !plainValuePattern.MatchString(after) {
		return Alters, "change " + key
	}
	isRaised, text := compareValues(Items{Item(key): before}, Items{Item(key): after})
	isSize := slices.Contains([]string{"STORAGE_GB", inventory.AccountsDiskKey, inventory.AccountsMemoryKey}, key)
	if isSize && (isRaised || before == "") { // the defaults are the least that the inventory accepts
		return Raises, "raise " + text
	}
	return Alters, "change " + text
}

// generatedMaxPayload is the value in the generated nats-server.conf.
const generatedMaxPayload = "1MB"

func describeNATSConf(before, after string) (Effect, string) {
	was := parsePairs(strings.Split(before, "\n"))
	is := parsePairs(strings.Split(after, "\n"))
	for _, settings := range []Items{was, is} {
		settings["max_payload"] = cmp.Or(settings["max_payload"], generatedMaxPayload)
	}
	isRaised, text := compareValues(was, is)
	isNoLimit := func(key Item) bool { return !strings.HasPrefix(string(key), "max_") }
	switch {
	case text == "":
		return Alters, "change nats.conf"
	case isRaised && !slices.ContainsFunc(differing(was, is), isNoLimit):
		return Raises, "raise in nats.conf: " + text
	}
	return Alters, "change nats.conf: " + bus.RedactSecrets(text)
}

var pairPattern = regexp.MustCompile(`^([^\s:=]+)[\s:=]*(.*?)(\s+#.*)?$`)

// parsePairs reads words or lines such as disk=3GB and max_payload: 4MB.
func parsePairs(pairs []string) Items {
	values := Items{}
	for _, pair := range pairs {
		if m := pairPattern.FindStringSubmatch(pair); m != nil {
			values[Item(m[1])] = m[2]
		}
	}
	return values
}

// compareValues lists the values that differ, and reports whether each is a number that has grown.
func compareValues(before, after Items) (isRaised bool, text string) {
	var parts []string
	isRaised = true
	for _, key := range differing(before, after) {
		was := parseAmount(before[key])
		isRaised = isRaised && was > 0 && parseAmount(after[key]) > was
		switch {
		case before[key] == "":
			parts = append(parts, fmt.Sprintf("%s to %s", key, after[key]))
		case after[key] == "":
			parts = append(parts, fmt.Sprintf("%s from %s to its default", key, before[key]))
		default:
			parts = append(parts, fmt.Sprintf("%s from %s to %s", key, before[key], after[key]))
		}
	}
	return isRaised, strings.Join(parts, ", ")
}

// amountPattern matches the values whose growth a plan calls a raise.
var amountPattern = regexp.MustCompile(`^[0-9]{1,9}(KB|MB|GB)?$`)

// parseAmount returns a count or a size, or 0 if text is neither.
func parseAmount(text string) int64 {
	n, err := bytesize.Parse(text, math.MaxInt64)
	if err != nil || !amountPattern.MatchString(text) {
		return 0
	}
	return n
}
