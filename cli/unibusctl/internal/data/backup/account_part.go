package backup

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/stream"
)

// This file defines the format of the backup part account:<name>, which holds the streams of one application account.
//
// Each attempt to copy a stream has a number, which is stored as the revision of its records. An attempt consists of
// any number of keyMessages records, followed by a keyStream record. It counts only if it has that last record, so an
// attempt that fails halfway does no harm.

const (
	accountPartPrefix = "account:"

	keyMessages = "messages" // see readBatch
	keyStream   = "stream"   // a savedStream
	keyOmitted  = "omitted"  // an Omission
	keyShares   = "shares"   // the shares that the account imports
)

// IsAccountPart reports whether a part holds the streams of an application account.
func IsAccountPart(part string) bool { return strings.HasPrefix(part, accountPartPrefix) }

// AccountContents describes what a backup holds of one application account, and what it lacks.
type AccountContents struct {
	Account bus.AppAccount   `json:"account"`
	Streams []StreamContents `json:"streams"`
	Omitted []Omission       `json:"omitted" doc:"Streams and consumers that the backup left out."`
	Shares  []bus.AppShare   `json:"shares,omitempty"` // the shares that the account imports

	saved       []*savedStream
	differences []replica.Difference // leaders that were missing messages, so that another replica was copied
}

func newAccountContents(account bus.AppAccount) *AccountContents {
	return &AccountContents{Account: account, Streams: []StreamContents{}, Omitted: []Omission{}}
}

func (a *AccountContents) addStream(s *savedStream) {
	a.saved = append(a.saved, s)
	a.Streams = append(a.Streams, s.StreamContents)
}

// StreamContents describes the copy of one stream.
type StreamContents struct {
	Stream        string `json:"stream"`
	stream.Extent        // without messages, FirstSeq is LastSeq+1, or 0 if there never were any
	Bytes         int64  `json:"bytes"` // of one replica
	Replicas      int    `json:"replicas"`
	Consumers     int    `json:"consumers"`
}

// Omission is something in an account that a backup is missing: a consumer, a stream, or some messages of a stream. If
// it names neither a stream nor a consumer, all streams are missing.
type Omission struct {
	Stream   string `json:"stream,omitempty"`
	Consumer string `json:"consumer,omitempty"`
	Why      string `json:"why"`
	Failed   bool   `json:"failed" doc:"True if backing it up failed, and false if backups never include it. After a failure, backup create still writes the backup, but exits with code 3."`
	Partial  bool   `json:"partial,omitempty" doc:"True if the stream is in the backup, but is missing some messages."`
}

// Describe returns a one-line description of what is missing from account, and why.
func (o Omission) Describe(account bus.AppAccount) string {
	switch {
	case o.Consumer != "":
		return fmt.Sprintf("consumer %s of stream %s of account %s: %s", o.Consumer, o.Stream, account, o.Why)
	case o.Partial:
		return fmt.Sprintf("some messages of stream %s of account %s: %s", o.Stream, account, o.Why)
	case o.Stream != "":
		return fmt.Sprintf("stream %s of account %s: %s", o.Stream, account, o.Why)
	}
	return fmt.Sprintf("the streams of account %s: %s", account, o.Why)
}

// savedStream is everything that a backup stores about a stream, apart from its messages. Configurations are kept as
// the server wrote them, so that settings unknown to this release aren't lost.
type savedStream struct {
	StreamContents
	SHA256         string              `json:"sha256"` // of the messages, encoded as archive entries
	Config         json.RawMessage     `json:"config"`
	ConsumerStates []streamio.Consumer `json:"consumer_states"`
	Created        time.Time           `json:"created,omitzero"` // when an application or a restore created the stream
	// Sources is nil in backups from earlier releases, where the positions are only in the messages' headers.
	Sources *streamio.SourcePositions `json:"source_positions,omitempty"`

	attempt  uint64
	settings jsapi.StreamConfig
	records  span // where its messages are in the backup
	sizes    messageSizes
}

// accountValidator checks a backup's account parts while they are read, and collects their descriptions.
type accountValidator struct {
	accounts []*AccountContents

	attempt uint64 // the number of the current attempt to copy a stream
	tally   *tally // counts the current attempt's messages; nil once its keyStream record has been read
	records span   // where these messages are in the backup
}

// beginPart starts validating the backup part that holds one account's streams.
func (v *accountValidator) beginPart(part string) error {
	account, err := bus.ParseAppAccount(strings.TrimPrefix(part, accountPartPrefix))
	if err != nil {
		return err
	}
	if slices.ContainsFunc(v.accounts, func(a *AccountContents) bool { return a.Account == account }) {
		return fmt.Errorf("the backup is invalid: section %s appears twice", part)
	}

	v.accounts = append(v.accounts, newAccountContents(account))

	// Reset the state that tracks the stream being read.
	v.attempt = 0
	v.tally = nil
	return nil
}

// addRecord validates one record of the backup part of the current account, and adds what it describes to that account.
// line is the record's position in the backup. Unknown keys are ignored.
//
// A stream is stored as batches of messages (keyMessages), followed by its description (keyStream). In these records,
// Revision numbers the attempt to copy the stream.
func (v *accountValidator) addRecord(r stream.Record, line span) (err error) {
	account := v.accounts[len(v.accounts)-1]
	defer func() {
		if err != nil {
			err = fmt.Errorf("account %s: %w", account.Account, err)
		}
	}()

	switch r.Key {
	case keyOmitted:
		var o Omission
		if err := json.Unmarshal(r.Value, &o); err != nil {
			return err
		}
		account.Omitted = append(account.Omitted, o)
	case keyShares:
		return json.Unmarshal(r.Value, &account.Shares)
	case keyMessages:
		if err := v.enterAttempt(r.Revision); err != nil {
			return err
		}
		v.records = span{cmp.Or(v.records.start, line.start), line.end} // extend the span to this line
		return readBatch(r.Value, v.tally.add)
	case keyStream:
		if err := v.enterAttempt(r.Revision); err != nil {
			return err
		}
		return v.addStream(account, r.Value)
	}
	return nil
}

// enterAttempt checks the attempt number of a record, where an attempt is one try at copying a stream into the backup.
// A higher number starts a new attempt, with a fresh count of messages. It is an error if the number is lower, or if
// the current attempt has already ended, which a nil v.tally indicates.
func (v *accountValidator) enterAttempt(number uint64) error {
	if number > v.attempt {
		v.attempt = number
		v.tally = newTally()
		v.records = span{}
	}

	if number < v.attempt || v.tally == nil {
		return fmt.Errorf("the backup is invalid: a stream's records are out of order (in attempt %d to back up that stream)", number)
	}
	return nil
}

// addStream handles the record that ends a stream's copy. It checks the JSON description against the messages that were
// read, and adds the stream to account.
func (v *accountValidator) addStream(account *AccountContents, description []byte) error {
	s := &savedStream{attempt: v.attempt}
	if err := json.Unmarshal(description, s); err != nil {
		return err
	}
	if err := json.Unmarshal(s.Config, &s.settings); err != nil {
		return err
	}

	// Take over the totals and the location of the message records that preceded the description.
	counted := v.tally
	v.tally = nil // ends the attempt: no more records may follow in it
	s.records = v.records
	s.sizes = counted.sizes
	s.Replicas = cmp.Or(s.settings.Replicas, s.Replicas) // the two differ if the stream was being scaled

	isInRange := counted.messages == 0 || (counted.first == s.FirstSeq && counted.last <= s.LastSeq)
	switch {
	case s.Stream == "" || s.Stream != s.settings.Name || strings.ContainsAny(s.Stream, ".*> \t\r\n"):
		return fmt.Errorf("invalid stream name %.80q", s.Stream)
	case slices.ContainsFunc(account.Streams, func(other StreamContents) bool { return other.Stream == s.Stream }):
		return fmt.Errorf("the backup is invalid: it has stream %s twice", s.Stream)
	case counted.messages != s.Messages || counted.digest() != s.SHA256 || !isInRange:
		return fmt.Errorf("the messages of stream %s do not match its description in the backup, so the backup may be corrupt", s.Stream)
	}
	account.addStream(s)
	return nil
}

// SummarizeAccounts describes the streams of the given accounts in one line. It returns "" if there are no streams.
func SummarizeAccounts(accounts []*AccountContents) string {
	var accountsWithStreams, streams, consumers int
	var messages uint64
	for _, a := range accounts {
		if len(a.Streams) > 0 {
			accountsWithStreams++
		}
		for _, s := range a.Streams {
			streams++
			consumers += s.Consumers
			messages += s.Messages
		}
	}

	if streams == 0 {
		return ""
	}
	return fmt.Sprintf("%d streams of %d accounts with %d messages and %d consumers",
		streams, accountsWithStreams, messages, consumers)
}
