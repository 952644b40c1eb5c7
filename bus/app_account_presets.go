package bus

import (
	"slices"
	"strings"
)

// Preset is a named set of permissions for one task of an application, written as KIND:TARGET. A grant stores the name,
// and each login gets the subjects that the task needs. Presets guard against mistakes, but don't isolate users from
// each other.
//
//	publish:SUBJECT           publish to a stream, and get its acknowledgements
//	consume:STREAM/CONSUMER   take and acknowledge the messages of a consumer that exists
//	consume-shared:ACCOUNT/STREAM/CONSUMER
//	                          the same, for a consumer that ACCOUNT shares with the user's account
//	read-stream:STREAM        inspect a stream and its consumers, and get its messages; * means all streams
//	read-bucket:BUCKET        get, list and watch the keys of a key-value bucket
//	write-bucket:BUCKET       that, and put and delete keys
//	read-objects:STORE        get, list and watch the objects of an object store
//	write-objects:STORE       that, and put and delete objects
//	serve:NAME[/SUBJECT]      respond as the service NAME; without SUBJECT, on NAME and NAME.>
//	call:NAME[/SUBJECT]       discover that service, and send it requests
type Preset string

// MaxPresets is the largest number of presets in one grant. It bounds the work of a login.
const MaxPresets = 32

const (
	anyInbox      = "_INBOX.>"
	importReplies = "_R_.>" // the reply subjects of requests that come from another account
	accountInfo   = "$JS.API.INFO"
	streamList    = "$JS.API.STREAM.LIST"
)

// presetKind is the part of a Preset before the colon.
type presetKind struct {
	name   string
	target string // shown in error messages
	// subjects returns the subjects that the preset needs, apart from an inbox. ok is false if target is malformed.
	subjects func(target string) (publish, subscribe []string, ok bool)

	readsStream bool
}

// presetKinds returns the table of all kinds of [Preset].
func presetKinds() []presetKind {
	return []presetKind{
		{name: "publish", target: "SUBJECT", subjects: publisherSubjects},
		{name: "consume", target: "STREAM/CONSUMER", subjects: consumerSubjects, readsStream: true},
		{name: consumeSharedKind, target: "ACCOUNT/STREAM/CONSUMER", subjects: sharedConsumerSubjects},
		{name: readStreamKind, target: "STREAM or read-stream:*", subjects: streamInspectorSubjects, readsStream: true},
		{name: "read-bucket", target: "BUCKET", subjects: bucketReaderSubjects, readsStream: true},
		{name: "write-bucket", target: "BUCKET", subjects: bucketWriterSubjects, readsStream: true},
		{name: "read-objects", target: "STORE", subjects: objectReaderSubjects, readsStream: true},
		{name: "write-objects", target: "STORE", subjects: objectWriterSubjects, readsStream: true},
		{name: "serve", target: "NAME or NAME/SUBJECT", subjects: responderSubjects},
		{name: "call", target: "NAME or NAME/SUBJECT", subjects: callerSubjects},
	}
}

// ParsePreset validates a permission preset of the form KIND:TARGET, such as read-bucket:carts. The username
// placeholder {handle} may appear within a name, or as a whole token of a subject.
func ParsePreset(s string) (Preset, error) {
	kindName, target, _ := strings.Cut(s, ":")
	var knownKinds []string
	for _, kind := range presetKinds() {
		knownKinds = append(knownKinds, kind.name)
		if kind.name != kindName {
			continue
		}

		// Each kind has a function that turns a target into subjects, and says whether the target is valid. kind.target
		// describes the expected form.
		_, _, isValidTarget := kind.subjects(target)
		publish, subscribe, _ := kind.subjects(withLongestHandle(target)) // assume the longest username for the length check
		if !isValidTarget && !strings.Contains(kind.target, "SUBJECT") {
			return "", E(Invalid, "invalid permission preset %s: write %s:%s", QuoteInput(s), kindName, kind.target)
		}
		if !isValidTarget {
			return "", E(Invalid,
				"invalid permission preset %s: write %s:%s, starting the subject with a literal token that doesn't begin with $ or _",
				QuoteInput(s), kindName, kind.target)
		}

		if slices.ContainsFunc(slices.Concat(publish, subscribe), func(subject string) bool { return !isSubjectPattern(subject) }) {
			return "", E(Invalid, "invalid permission preset %s: its subjects would be longer than %d characters",
				QuoteInput(s), maxAccountPatternLength)
		}
		return Preset(s), nil
	}

	return "", E(Invalid, "invalid permission preset %s: it must be KIND:TARGET, and the kinds are %s",
		QuoteInput(s), strings.Join(knownKinds, ", "))
}

// split returns the kind and the target of p. isKnown is false if there is no such kind.
func (p Preset) split() (kind presetKind, target string, isKnown bool) {
	name, target, _ := strings.Cut(string(p), ":")
	for _, kind := range presetKinds() {
		if kind.name == name {
			return kind, target, true
		}
	}
	return presetKind{}, "", false
}

// Subjects returns the subject patterns that the preset allows, or none if it is invalid. inboxes is the pattern of the
// user's reply inboxes, which is included if the preset receives replies.
//
// The result is the same in every release. It omits [StreamLookupSubject], which a connection gets in addition if
// [Preset.ReadsStream] is true.
func (p Preset) Subjects(inboxes string) (publish, subscribe []string) {
	kind, target, isKnown := p.split()
	if !isKnown {
		return nil, nil
	}
	publish, subscribe, ok := kind.subjects(target)
	if !ok {
		return nil, nil
	}

	if p.needsInbox() {
		subscribe = append(subscribe, inboxes)
	}
	return publish, subscribe
}

// needsInbox reports whether the preset receives replies. All kinds do except serve, which only sends them.
func (p Preset) needsInbox() bool { return !strings.HasPrefix(string(p), "serve:") }

func publisherSubjects(subject string) (publish, subscribe []string, ok bool) {
	return []string{subject}, nil, isApplicationSubject(subject)
}

// consumerSubjects returns the subjects for fetching and acknowledging the messages of an existing consumer. ok is
// false unless target has the form STREAM/CONSUMER.
func consumerSubjects(target string) (publish, subscribe []string, ok bool) {
	publish, ok = consumerSubjectsUnder("$JS.API", target)
	return publish, nil, ok
}

// sharedConsumerSubjects returns the subjects for using a consumer that another account shares. ok is false unless target
// has the form ACCOUNT/STREAM/CONSUMER.
func sharedConsumerSubjects(target string) (publish, subscribe []string, ok bool) {
	account, consumer, _ := strings.Cut(target, "/")
	exporter, err := ParseAppAccount(account)
	publish, ok = consumerSubjectsUnder(AppShare{From: exporter}.APIPrefix(), consumer)
	return publish, nil, ok && err == nil
}

// consumerSubjectsUnder returns the publish subjects for the consumer STREAM/CONSUMER in target, for a client with that
// JetStream API prefix.
func consumerSubjectsUnder(apiPrefix, target string) (publish []string, ok bool) {
	stream, consumer, _ := strings.Cut(target, "/")
	streamAndConsumer := stream + "." + consumer
	return []string{
		apiPrefix + ".INFO",                  // nats.js asks whether the account has JetStream
		apiPrefix + ".STREAM.INFO." + stream, // nats.go and the nats CLI look the stream up first
		apiPrefix + ".CONSUMER.INFO." + streamAndConsumer,
		apiPrefix + ".CONSUMER.MSG.NEXT." + streamAndConsumer,
		"$JS.ACK." + streamAndConsumer + ".>", // acks have this form because the servers' configuration pins js_ack_fc_v2
		"$JS.FC." + streamAndConsumer + ".>",
	}, isJetStreamName(stream) && isJetStreamName(consumer)
}

const consumeSharedKind = "consume-shared"

// SharedConsumerPreset returns the preset with which a user of the importing account can use the consumer that s shares.
func SharedConsumerPreset(s AppShare) Preset {
	return Preset(consumeSharedKind + ":" + string(s.From) + "/" + s.Name())
}

// SharedConsumers returns the targets of r's consume-shared presets, each as ACCOUNT/STREAM/CONSUMER.
func (r AccountRights) SharedConsumers() (targets []string) {
	for _, p := range r.Presets {
		if target, isShared := strings.CutPrefix(string(p), consumeSharedKind+":"); isShared {
			targets = append(targets, target)
		}
	}
	return targets
}

// HasSharedConsumerPreset reports whether r contains a consume-shared preset.
func (r AccountRights) HasSharedConsumerPreset() bool { return len(r.SharedConsumers()) > 0 }

// streamInspectorSubjects returns the subjects for reading a stream without changing it. They don't allow creating consumers: that
// can block a work queue or make an interest stream keep messages, and the same subject also updates other clients' consumers.
func streamInspectorSubjects(stream string) (publish, subscribe []string, ok bool) {
	publish = []string{
		accountInfo,
		"$JS.API.STREAM.INFO." + stream,
		"$JS.API.STREAM.MSG.GET." + stream,
		"$JS.API.CONSUMER.NAMES." + stream,
		"$JS.API.CONSUMER.LIST." + stream,
		"$JS.API.CONSUMER.INFO." + stream + ".*",
	}

	if stream == "*" {
		return append(publish, "$JS.API.DIRECT.GET.>", StreamLookupSubject, streamList), nil, true
	}
	return append(publish, "$JS.API.DIRECT.GET."+stream, "$JS.API.DIRECT.GET."+stream+".>"), nil, isJetStreamName(stream)
}

// streamReaderSubjects returns the publish subjects that a client needs to get a stream's messages directly, and to
// watch the stream through consumers that it creates itself.
func streamReaderSubjects(stream string) []string {
	return []string{
		accountInfo,
		"$JS.API.STREAM.INFO." + stream,
		"$JS.API.STREAM.MSG.GET." + stream,
		"$JS.API.DIRECT.GET." + stream,
		"$JS.API.DIRECT.GET." + stream + ".>",
		"$JS.API.CONSUMER.CREATE." + stream, // older libraries leave the name to the server
		"$JS.API.CONSUMER.CREATE." + stream + ".>",
		"$JS.API.CONSUMER.INFO." + stream + ".*",
		"$JS.API.CONSUMER.DELETE." + stream + ".*",
		"$JS.FC." + stream + ".>", // without flow control a watch stalls after some megabytes
	}
}

func bucketReaderSubjects(bucket string) (publish, subscribe []string, ok bool) {
	return streamReaderSubjects("KV_" + bucket), nil, isPlainName(bucket)
}

func bucketWriterSubjects(bucket string) (publish, subscribe []string, ok bool) {
	return append(streamReaderSubjects("KV_"+bucket), "$KV."+bucket+".>"), nil, isPlainName(bucket)
}

func objectReaderSubjects(store string) (publish, subscribe []string, ok bool) {
	return streamReaderSubjects("OBJ_" + store), nil, isPlainName(store)
}

// objectWriterSubjects returns the subjects for writing to an object store. They include the purge, with which clients
// remove the chunks of an object that they replace or delete.
func objectWriterSubjects(store string) (publish, subscribe []string, ok bool) {
	return append(streamReaderSubjects("OBJ_"+store), "$O."+store+".>", "$JS.API.STREAM.PURGE.OBJ_"+store), nil, isPlainName(store)
}

// responderSubjects returns the subjects for serving requests. It allows replies to inboxes instead of using Responses, because
// with Responses a caller could name a reply subject that writes into a bucket.
func responderSubjects(target string) (publish, subscribe []string, ok bool) {
	subjects, ok := serviceSubjects(target)
	return []string{anyInbox, importReplies}, append(subjects, "$SRV.PING", "$SRV.INFO", "$SRV.STATS"), ok
}

func callerSubjects(target string) (publish, subscribe []string, ok bool) {
	subjects, ok := serviceSubjects(target)
	return subjects, nil, ok
}

// serviceSubjects returns the subjects of a service's requests, and those on which it is discovered by its name.
func serviceSubjects(target string) (subjects []string, ok bool) {
	name, subject, hasSubject := strings.Cut(target, "/")
	discovery := []string{"$SRV.*." + name, "$SRV.*." + name + ".>"}
	if hasSubject {
		return append([]string{subject}, discovery...), isPlainName(name) && isApplicationSubject(subject)
	}
	return append([]string{name, name + ".>"}, discovery...), isPlainName(name) && isApplicationSubject(withLongestHandle(name))
}

// isApplicationSubject reports whether pattern is valid and can't match JetStream or inbox subjects. Otherwise a preset
// could grant much more than its kind suggests.
func isApplicationSubject(pattern string) bool {
	return IsGrantPattern(pattern) && !strings.ContainsAny(pattern[:1], "$_*>")
}

// isPlainName reports whether the client libraries accept name for a bucket, an object store or a service.
func isPlainName(name string) bool {
	isForbidden := func(r rune) bool {
		isLetter := ('a' <= r && r <= 'z') || ('A' <= r && r <= 'Z')
		isDigit := '0' <= r && r <= '9'
		return !isLetter && !isDigit && r != '_' && r != '-'
	}
	return name != "" && !strings.ContainsFunc(withLongestHandle(name), isForbidden)
}

func isJetStreamName(name string) bool {
	return name != "" && !strings.ContainsAny(name, "./") && isLiteralToken(withLongestHandle(name))
}

// StreamLookupSubject is the request with which older client libraries find the stream of a subject. It shows the names of all
// streams of the account.
const StreamLookupSubject = "$JS.API.STREAM.NAMES"

// ReadsStream reports whether p is a valid preset that reads a stream, and so may publish to [StreamLookupSubject].
func (p Preset) ReadsStream() bool {
	kind, target, isKnown := p.split()
	if !isKnown || !kind.readsStream {
		return false
	}
	_, _, isValid := kind.subjects(target)
	return isValid
}
