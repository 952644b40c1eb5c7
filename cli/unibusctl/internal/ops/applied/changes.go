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

// Effect classifies how a change affects the cluster's users.
type Effect string

const (
	Adds   Effect = "adds"   // something new, which takes nothing away
	Raises Effect = "raises" // a higher limit
	Ends   Effect = "ends"   // removes access
	Alters Effect = "alters" // anything else
)

// Change is one difference between two configurations, with a description for the operator.
type Change struct {
	Item   Item   `json:"item"`
	Effect Effect `json:"effect" doc:"One of adds, raises (a higher limit), ends (a removal) and alters."`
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
	for _, item := range differingItems(before, after) {
		effect, text := describeChange(item, before[item], after[item])

		// The digest of an off-site secret is salted with the xkey, so it changes whenever that key does.
		xkey := Key.Item("xkey")
		if item.Kind() == Offsite && before[item] != "" && after[item] != "" && before[xkey] != after[xkey] {
			text += " again, as with every change of the xkey"
		}
		changes = append(changes, Change{item, effect, text})
	}
	return changes
}

// describeChange classifies the change of one item's value from before to after, and describes it for the operator. An
// empty value means that the item doesn't exist. Accounts are always written as "account NAME", because the audit log
// searches for that text to find an account's entries.
func describeChange(item Item, before, after string) (Effect, string) {
	switch item.Kind() {
	case Account, Node:
		return describeAccountOrNode(item, before, after)
	case Share:
		share, _ := bus.ParseShare(item.Name()) // on error, details still shows the whole share
		details := strings.TrimPrefix(item.Name(), fmt.Sprintf("from=%s to=%s ", share.From, share.To))
		text := fmt.Sprintf("the share from account %s to account %s: %s", share.From, share.To, details)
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
	case Rollback: // before names the rollback that is in effect
		return Alters, "undo the rollback " + before
	}
	return Alters, "change " + string(item) // a kind of item from a later release
}

// describeAccountOrNode classifies and describes a change to an account or node. before and after hold its
// space-separated key=value settings, or "" if it doesn't exist.
func describeAccountOrNode(item Item, before, after string) (Effect, string) {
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

// plainValuePattern matches the values that are safe to show in a plan and the audit log. A command or URL may hold a
// password.
var plainValuePattern = regexp.MustCompile(`^[\w.,:*-]{0,60}$`)

// describeSetting classifies and describes a change of the inventory setting key from before to after. It leaves out
// values that might contain a password.
func describeSetting(key, before, after string) (Effect, string) {
	if key == inventory.MetricsHashesKey { // a list of secret hashes; removing any one ends some access
		isRemoved := func(hash string) bool { return !strings.Contains(after, hash) }
		if slices.ContainsFunc(strings.FieldsFunc(before, func(r rune) bool { return r == ',' || r == ' ' }), isRemoved) {
			return Ends, "remove a secret with which Prometheus scrapes the nodes"
		}
		return Adds, "let Prometheus scrape the nodes with a new secret"
	}

	if !plainValuePattern.MatchString(before) || !plainValuePattern.MatchString(after) {
		return Alters, "change " + key
	}

	isRaised, text := compareValues(Items{Item(key): before}, Items{Item(key): after})
	isSize := slices.Contains([]string{"STORAGE_GB", inventory.AccountsDiskKey, inventory.AccountsMemoryKey}, key)
	if isSize && (isRaised || before == "") { // setting a size counts as a raise, because the defaults are the minimum values
		return Raises, "raise " + text
	}
	return Alters, "change " + text
}

// generatedMaxPayload is the value in the generated nats-server.conf.
const generatedMaxPayload = "1MB"

// describeNATSConf classifies and describes a change to nats.conf, the operator's nats-server settings. The change
// counts as a raise if it only increases max_ limits.
func describeNATSConf(before, after string) (Effect, string) {
	oldSettings := parsePairs(strings.Split(before, "\n"))
	newSettings := parsePairs(strings.Split(after, "\n"))

	// Fill in the generated max_payload, so that setting a higher one counts as a raise.
	for _, settings := range []Items{oldSettings, newSettings} {
		settings["max_payload"] = cmp.Or(settings["max_payload"], generatedMaxPayload)
	}

	isRaised, text := compareValues(oldSettings, newSettings)
	isNotLimit := func(key Item) bool { return !strings.HasPrefix(string(key), "max_") }
	switch {
	case text == "":
		return Alters, "change nats.conf"
	case isRaised && !slices.ContainsFunc(differingItems(oldSettings, newSettings), isNotLimit):
		return Raises, "raise in nats.conf: " + text
	}
	return Alters, "change nats.conf: " + bus.RedactSecrets(text)
}

var pairPattern = regexp.MustCompile(`^([^\s:=]+)[\s:=]*(.*?)(\s+#.*)?$`)

// parsePairs parses settings such as "disk=3GB" or "max_payload: 4MB" into a map from key to value.
func parsePairs(pairs []string) Items {
	values := Items{}
	for _, pair := range pairs {
		if m := pairPattern.FindStringSubmatch(pair); m != nil {
			values[Item(m[1])] = m[2]
		}
	}
	return values
}

// compareValues describes the values that differ between before and after. isRaised is true if every one of them is a
// number or size that has increased.
func compareValues(before, after Items) (isRaised bool, text string) {
	var parts []string
	isRaised = true
	for _, key := range differingItems(before, after) {
		oldAmount := parseAmount(before[key])
		isRaised = isRaised && oldAmount > 0 && parseAmount(after[key]) > oldAmount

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

// amountPattern matches the counts and sizes whose increase is reported as a raise.
var amountPattern = regexp.MustCompile(`^[0-9]{1,9}(KB|MB|GB)?$`)

// parseAmount returns a count or a size, or 0 if text is neither.
func parseAmount(text string) int64 {
	n, err := bytesize.Parse(text, math.MaxInt64)
	if err != nil || !amountPattern.MatchString(text) {
		return 0
	}
	return n
}
