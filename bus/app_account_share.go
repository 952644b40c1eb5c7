package bus

import (
	"cmp"
	"regexp"
	"strings"

	"unibus.internal/bus/wire/wildcard"
)

// ShareKind is the form of an [AppShare].
type ShareKind string

// The kinds of shares. Each value is also the key that specifies what is shared, in a share's row of the inventory.
const (
	ShareSubjects ShareKind = "subjects" // the importer receives what the exporter publishes
	ShareService  ShareKind = "service"  // the importer sends requests, and gets one response to each
	ShareConsumer ShareKind = "consumer" // the importer pulls from one consumer of the exporter, or mirrors through it
)

// The audit log actions for a share that the first server has loaded, and for one that no server has any more. The
// entry's detail is the share's row of the inventory.
const (
	AuditShareAdd    = "share.add"
	AuditShareRemove = "share.remove"
)

// maxShareTextLength bounds a share's subject, and the name of its stream or consumer.
const maxShareTextLength = 100

// AppShare lets one application account use subjects, a service or a consumer of another, through NATS exports and
// imports. It is part of the servers' configuration, and needs no grant in the exporting account. Shares can be
// compared with ==.
type AppShare struct {
	From AppAccount `json:"from" doc:"The application account that exports the subjects, service or consumer."`
	To   AppAccount `json:"to" doc:"The application account that imports the subjects, service or consumer."`
	Kind ShareKind  `json:"kind" doc:"What is shared: subjects (the importing account receives what the exporting one publishes), service (it sends requests, and gets one response to each) or consumer (it reads from one of the exporting account's JetStream consumers)."`

	Subject string `json:"subject,omitempty" doc:"The shared subject pattern, as it appears in the exporting account. Only used when sharing subjects or a service."`
	As      string `json:"as,omitempty" doc:"The subject pattern in the importing account, if it differs from the exported one."`

	Stream   string `json:"stream,omitempty" doc:"For a shared consumer, the stream in the exporting account that it reads."`
	Consumer string `json:"consumer,omitempty"`
}

// AppShareInfo is the state of a share.
type AppShareInfo struct {
	AppShare
	// MissingOn names the nodes whose server lacks the share, although another has it: it is being added or removed.
	MissingOn []string `json:"missing_on" doc:"Nodes whose nats-server doesn't have this export between accounts, although another node's does, because it is still being added or removed."`
	// Warnings describe side effects that aren't obvious: an [IndirectShare], or that the importer's acks delete
	// messages.
	Warnings []string `json:"warnings,omitempty" doc:"Side effects of this export between accounts, for example that acks from the importing account delete messages from the exporting account's stream."`
}

// ParseShare parses and validates a share between two accounts, written as a row of the inventory (the cluster's
// configuration file):
//
//	from=shop to=stats subjects=orders.> as=shop.orders.>
//	from=shop to=stats service=prices.* as=shop.prices.*
//	from=shop to=stats consumer=ORDERS/to-stats
func ParseShare(row string) (AppShare, error) {
	var share AppShare
	seenKeys := map[string]bool{}
	for word := range strings.FieldsSeq(row) {
		key, value, _ := strings.Cut(word, "=")
		switch {
		case value == "":
			return AppShare{}, E(Invalid, "expected key=value, found %s", QuoteInput(word))
		case seenKeys[key]:
			return AppShare{}, E(Invalid, "%s is given twice", key)
		}
		seenKeys[key] = true
		if err := share.set(key, value); err != nil {
			return AppShare{}, err
		}
	}

	// Renaming a subject to itself is the same as not renaming it.
	if share.As == share.Subject {
		share.As = ""
	}
	if err := share.Validate(); err != nil {
		return AppShare{}, err
	}
	return share, nil
}

// set applies one key=value pair of a share's definition to s. The keys subjects, service and consumer also set the
// kind of the share, so only one of them may be given.
func (s *AppShare) set(key, value string) error {
	switch key {
	case "from":
		s.From = AppAccount(value)
	case "to":
		s.To = AppAccount(value)
	case "as":
		s.As = value
	case string(ShareSubjects), string(ShareService), string(ShareConsumer):
		if s.Kind != "" {
			return E(Invalid, "%s and %s can't be combined in one share: create a separate share for each", s.Kind, key)
		}
		s.Kind = ShareKind(key)
		if s.Kind == ShareConsumer {
			s.Stream, s.Consumer, _ = strings.Cut(value, "/")
		} else {
			s.Subject = value
		}
	default:
		return E(Invalid, "unknown key %s: expected from, to, subjects, service, consumer or as", QuoteInput(key))
	}
	return nil
}

// String returns the share as a row of the inventory.
func (s AppShare) String() string {
	row := "from=" + string(s.From) + " to=" + string(s.To) + " " + string(s.Kind) + "=" + s.Name()
	if s.As != "" {
		row += " as=" + s.As
	}
	return row
}

// Name returns what is shared, as the exporter calls it: a pattern, or STREAM/CONSUMER.
func (s AppShare) Name() string {
	if s.Kind == ShareConsumer {
		return s.Stream + "/" + s.Consumer
	}
	return s.Subject
}

// ImportedAs returns what is shared, as the importer calls it.
func (s AppShare) ImportedAs() string { return cmp.Or(s.As, s.Name()) }

// APIPrefix returns the JetStream API prefix with which the importer reaches a shared consumer.
func (s AppShare) APIPrefix() string { return "$JS." + string(s.From) + ".API" }

// DeliverSubject returns the subject to which a shared consumer must deliver for a mirror or source of the importer.
func (s AppShare) DeliverSubject() string {
	return "_SHARE." + string(s.From) + "." + s.Stream + "." + s.Consumer
}

// Involves reports whether the account is the exporter or the importer.
func (s AppShare) Involves(account AppAccount) bool { return s.From == account || s.To == account }

// Compare orders shares by their rows.
func (s AppShare) Compare(other AppShare) int { return cmp.Compare(s.String(), other.String()) }

// These patterns exclude the characters that a shell, the inventory or nats-server's configuration would interpret.
var (
	shareTokenPattern = regexp.MustCompile(`^[A-Za-z0-9_:/=+~@%,-]+$`)
	shareNamePattern  = regexp.MustCompile(`^[A-Za-z0-9_:=+~%,-]+$`)
)

// Validate returns an error if the share is malformed, or could reach inboxes, buckets or the JetStream API. To check
// for conflicts between shares, use [ValidateShares].
func (s AppShare) Validate() error {
	if s.From == "" || s.To == "" {
		return E(Invalid, "a share needs from=ACCOUNT and to=ACCOUNT")
	}
	for _, account := range []AppAccount{s.From, s.To} {
		if _, err := ParseAppAccount(string(account)); err != nil {
			return err
		}
	}
	if s.From == s.To {
		return E(Invalid, "account %s cannot share with itself", s.From)
	}

	switch s.Kind {
	case ShareSubjects, ShareService:
		return s.validateSubjects()
	case ShareConsumer:
		return s.validateConsumer()
	}
	return E(Invalid, "a share needs one of subjects=PATTERN, service=PATTERN and consumer=STREAM/CONSUMER")
}

// validateConsumer checks a share of a consumer. It needs valid stream and consumer names, and can't have a subject or
// be renamed.
func (s AppShare) validateConsumer() error {
	if s.As != "" || s.Subject != "" {
		return E(Invalid, "a consumer cannot be renamed: the importer reaches it with the API prefix %s", s.APIPrefix())
	}
	for _, name := range []string{s.Stream, s.Consumer} {
		if !shareNamePattern.MatchString(name) || len(name) > maxShareTextLength {
			return E(Invalid, "consumer %s is refused: expected STREAM/CONSUMER, each 1 to %d letters, digits and _ - : = + ~ %% ,",
				QuoteInput(strings.TrimSuffix(s.Name(), "/")), maxShareTextLength)
		}
	}
	return nil
}

// validateSubjects checks a share of subjects or of a service. The pattern must be valid in both accounts, and renaming
// it must preserve its wildcards.
func (s AppShare) validateSubjects() error {
	if s.Stream != "" || s.Consumer != "" {
		return E(Invalid, "%s and consumer can't be combined in one share: create a separate share for each", s.Kind)
	}

	for _, pattern := range []string{s.Subject, s.ImportedAs()} {
		if err := validateSharePattern(pattern); err != nil {
			return err
		}
	}

	if wildcardsOf(s.Subject) != wildcardsOf(s.ImportedAs()) {
		return E(Invalid, "%s cannot be renamed to %s: both need the same wildcards", s.Subject, s.As)
	}
	return nil
}

// validateSharePattern checks that a subject pattern is well formed and safe to share with another account.
func validateSharePattern(pattern string) error {
	if strings.IndexAny(pattern, "*>$_") == 0 {
		return E(Invalid, "%s cannot be shared: a pattern that begins with a wildcard, $ or _ could reach inboxes, buckets or the JetStream API",
			QuoteInput(pattern))
	}
	if !wildcard.IsValid(pattern, shareTokenPattern.MatchString) || len(pattern) > maxShareTextLength {
		return E(Invalid, "%s cannot be shared: a pattern has up to %d letters, digits, dots and _ - : / = + ~ @ %% , with * or a final > as tokens",
			QuoteInput(pattern), maxShareTextLength)
	}
	return nil
}

// wildcardsOf returns only the wildcards of a valid pattern, in order: "*>" for "a.*.b.>".
func wildcardsOf(pattern string) string {
	return strings.Map(func(r rune) rune {
		if r == '*' || r == '>' {
			return r
		}
		return -1 // drop the character
	}, pattern)
}
