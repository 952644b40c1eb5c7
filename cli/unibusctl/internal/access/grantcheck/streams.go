package grantcheck

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"golang.org/x/sync/errgroup"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/internal/natsd/jsapi"
)

const (
	// wildcardName is the name of a placeholder for the streams or consumers that couldn't be listed.
	wildcardName = "*"

	requestTimeout        = 5 * time.Second
	maxConcurrentRequests = 8
)

// Streams is what the caller could find out about an account's streams. The zero value knows nothing.
type Streams struct {
	list       []stream
	isComplete bool     // list has every stream of the account
	imported   []string // the subjects on which messages from other accounts arrive

	// Problem says why some stream or consumer settings are unknown.
	Problem error
}

// stream holds the settings of a stream that affect who can reach its messages.
type stream struct {
	jsapi.Removal
	Name              string           `json:"name"`
	Subjects          []string         `json:"subjects"`
	Mirror            *jsapi.Origin    `json:"mirror"`
	Sources           []jsapi.Origin   `json:"sources"`
	Transform         *jsapi.Transform `json:"subject_transform"`
	Republish         *republish       `json:"republish"`
	MaxConsumers      int              `json:"max_consumers"`
	AllowDirect       bool             `json:"allow_direct"`
	MirrorDirect      bool             `json:"mirror_direct"`
	AllowSchedules    bool             `json:"allow_msg_schedules"`
	AllowCounter      bool             `json:"allow_msg_counter"`
	DiscardPerSubject bool             `json:"discard_new_per_subject"`
	DenyDelete        bool             `json:"deny_delete"`
	DenyPurge         bool             `json:"deny_purge"`
	Sealed            bool             `json:"sealed"`

	isKnown        bool     // otherwise only Name and isNotCounter are set
	isNotCounter   bool     // the statistics say so, although the settings are unknown
	storedSubjects []string // the subjects in question on which it has messages, perhaps from an earlier configuration
	consumers      []consumer
}

type republish struct {
	jsapi.Transform
	HeadersOnly bool `json:"headers_only"`
}

type consumer struct {
	Name   string `json:"name"`
	Config struct {
		jsapi.ConsumerConfig
		DeliverGroup string `json:"deliver_group"`
		HeadersOnly  bool   `json:"headers_only"`
	} `json:"config"`
}

func unknownStream(name string) stream {
	return stream{Name: name, consumers: []consumer{{Name: wildcardName}}}
}

// ifSetting turns a condition on the stream's settings into a verdict, which is Possibly if the settings are unknown.
func (s stream) ifSetting(condition bool) Verdict {
	if !s.isKnown {
		return Possibly
	}
	return yesIf(condition)
}

// mayBeCounter reports whether the stream stores counters, or isn't known not to.
func (s stream) mayBeCounter() bool {
	return s.AllowCounter || (!s.isKnown && !s.isNotCounter)
}

// origins returns the streams that s mirrors or sources.
func (s stream) origins() []jsapi.Origin {
	return jsapi.StreamConfig{Mirror: s.Mirror, Sources: s.Sources}.Origins()
}

// copyingSubjects returns the subjects on which the server delivers the messages that s copies from other streams.
func (s stream) copyingSubjects() (subjects []string) {
	for _, origin := range s.origins() {
		var settings struct {
			Consumer struct {
				DeliverSubject string `json:"deliver_subject"`
			} `json:"consumer"`
			External struct {
				DeliverPrefix string `json:"deliver"`
			} `json:"external"`
		}
		_ = json.Unmarshal(origin.Raw, &settings) // it has been decoded before

		switch {
		case settings.Consumer.DeliverSubject != "":
			subjects = append(subjects, settings.Consumer.DeliverSubject)
		case settings.External.DeliverPrefix != "":
			subjects = append(subjects, strings.TrimSuffix(settings.External.DeliverPrefix, ".")+".>")
		default:
			subjects = append(subjects, mirrorDeliveries, sourceDeliveries)
		}
	}
	return subjects
}

func (s stream) String() string {
	if s.Name == wildcardName {
		return "a stream"
	}
	return "stream " + s.Name
}

// NamedStreams returns the streams of an account by name only. isComplete says that the account has no others.
func NamedStreams(account bus.AppAccountInfo, isComplete bool) Streams {
	s := Streams{isComplete: isComplete}
	for _, named := range account.Streams {
		s.list = append(s.list, unknownStream(named.Name))
	}
	for _, share := range account.Shares {
		if subject, _, isInbound := subjectsOfShare(share.AppShare, account.Name); isInbound && share.Kind != bus.ShareConsumer {
			s.imported = append(s.imported, subject)
		}
	}
	return s
}

// ReadSettings connects to the account with the caller's own grant, and adds to s the stream and consumer settings that
// it can read. It also records which of subjects, and of those shared with the account, each stream stores. It reads
// no messages. Anything that fails stays unknown, and sets s.Problem.
func (s *Streams) ReadSettings(ctx context.Context, cfg sdk.DialConfig, callerGrant bus.GrantInfo, subjects []string) {
	reader := settingsReader{client: newClient(callerGrant.AccountRights, callerGrant.Handle, false /* strictWildcards */)}
	inbox := reader.inboxPrefix()
	if inbox == "" {
		s.Problem = errors.New("your own permissions don't allow receiving replies")
		return
	}

	ignoreAsyncErrors := nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}) // the default handler writes to stderr
	reader.conn, s.Problem = sdk.ConnectAccount(cfg, callerGrant.Account, nats.NoReconnect(), nats.CustomInboxPrefix(inbox), ignoreAsyncErrors)
	if s.Problem != nil {
		return
	}
	defer reader.conn.Close()

	// s may already have a complete list of the streams from another source. A failure to list them matters only if it
	// doesn't.
	if list, err := reader.listStreams(ctx); err == nil {
		s.list, s.isComplete = list, true
	} else if !s.isComplete {
		s.Problem = err
	}

	// Read the settings of a few streams at a time.
	problems := make([]error, len(s.list))
	var wg errgroup.Group
	wg.SetLimit(maxConcurrentRequests)
	for i := range s.list {
		wg.Go(func() error {
			s.list[i], problems[i] = reader.readStream(ctx, s.list[i].Name, slices.Concat(subjects, s.imported))
			return nil
		})
	}
	_ = wg.Wait() // the errors are in problems
	s.Problem = cmp.Or(s.Problem, cmp.Or(problems...))
}

// RuleOutCounters records which streams store no counters, according to the account's statistics. Any stream that they
// omit, or have no current information about, may still be a counter. Call it after [Streams.ReadSettings].
func (s *Streams) RuleOutCounters(statistics []bus.AppStreamInfo) {
	isNotCounter := map[string]bool{}
	for _, info := range statistics {
		isNotCounter[info.Name] = info.Counter != nil && !*info.Counter && info.Condition != bus.AppUnavailable
	}

	for i := range s.list {
		s.list[i].isNotCounter = isNotCounter[s.list[i].Name]
	}
}

// settingsReader reads stream and consumer settings over the JetStream API, within the limits of the client's
// permissions.
type settingsReader struct {
	client
	conn *nats.Conn
}

type apiRequest struct {
	Offset int    `json:"offset"`
	Filter string `json:"subjects_filter,omitempty"`
}

// apiResponse has the fields of the three responses that settingsReader needs.
type apiResponse struct {
	Total     int        `json:"total"`
	Streams   []string   `json:"streams"`
	Config    stream     `json:"config"`
	Consumers []consumer `json:"consumers"`
	Missing   []string   `json:"missing"`
}

// request calls a JetStream API endpoint and decodes the response. An error in the response is returned as err.
func (r settingsReader) request(ctx context.Context, endpoint string, request apiRequest) (response apiResponse, err error) {
	if r.canCallAPI(endpoint) == No { // the server wouldn't respond
		return response, fmt.Errorf("your own permissions don't allow publishing to %s", apiPrefix+endpoint)
	}

	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	body, _ := json.Marshal(request) // a number and a string can't fail to encode
	msg, err := r.conn.RequestWithContext(ctx, apiPrefix+endpoint, body)
	if err != nil {
		return response, fmt.Errorf("%s failed: %w", apiPrefix+endpoint, err)
	}
	if err := jsapi.Decode(msg.Data, &response); err != nil {
		return response, fmt.Errorf("%s failed: %w", apiPrefix+endpoint, err)
	}
	return response, nil
}

// listStreams pages through the names of the account's streams, and returns a stream with unknown settings for each.
func (r settingsReader) listStreams(ctx context.Context) (list []stream, err error) {
	for {
		page, err := r.request(ctx, "STREAM.NAMES", apiRequest{Offset: len(list)})
		if err != nil {
			return nil, err
		}
		for _, name := range page.Streams {
			list = append(list, unknownStream(name))
		}
		if len(list) >= page.Total || len(page.Streams) == 0 {
			return list, nil
		}
	}
}

// readStream fetches a stream's settings and consumers, and finds out on which of the given subjects it has messages.
// Even with an error, it returns as much as it could read.
func (r settingsReader) readStream(ctx context.Context, name string, subjects []string) (s stream, err error) {
	// The settings come with each response about a subject. If there are no subjects, make one request without a
	// filter.
	if len(subjects) == 0 {
		subjects = []string{""}
	}

	var storedSubjects []string
	for _, subject := range slices.Compact(slices.Sorted(slices.Values(subjects))) {
		// With an offset past the end, the server counts the matching subjects (Total) without listing them.
		info, err := r.request(ctx, "STREAM.INFO."+name, apiRequest{Offset: math.MaxInt32, Filter: subject})
		if err != nil {
			return unknownStream(name), err
		}

		// Take the settings from the response, and note whether the subject has messages.
		s = info.Config
		if info.Total > 0 {
			storedSubjects = append(storedSubjects, subject)
		}
	}
	s.isKnown, s.storedSubjects = true, storedSubjects

	// Page through the consumers.
	for {
		page, err := r.request(ctx, "CONSUMER.LIST."+name, apiRequest{Offset: len(s.consumers)})
		s.consumers = append(s.consumers, page.Consumers...)
		if len(page.Missing) > 0 {
			err = fmt.Errorf("consumer %s/%s didn't respond", name, page.Missing[0])
		}
		if err != nil {
			// The stream may have consumers that we couldn't see. Add one named "*" to stand for them.
			s.consumers = append(s.consumers, consumer{Name: wildcardName})
			return s, err
		}
		if len(s.consumers) >= page.Total || len(page.Consumers) == 0 {
			return s, nil
		}
	}
}
