package streamio

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"time"

	"unibus.internal/bus/stream"
	"unibus.internal/internal/jsapi"
)

// minCatchUpRate is the bytes per second at which followers are expected to get a stream from its leader.
const minCatchUpRate = 256 << 10

// ReadFunc calls each for the messages of a stream, in their order.
type ReadFunc func(each func(Message) error) error

// Stream is all that is known of an original besides its messages.
type Stream struct {
	Config  jsapi.StreamConfig
	Created time.Time
	stream.Extent
	Bytes          int64
	LargestMessage int // in bytes, or more
	MaxPayload     int // of the servers that will get it, for FindSources; 0 is no limit
	Consumers      []Consumer
}

// TransferTimeout is a generous time for so many bytes to get from one machine to another.
func TransferTimeout(bytes int64) time.Duration {
	return loadTimeout + time.Duration(bytes/minCatchUpRate)*time.Second
}

// Mark is the metadata by which a later run knows that a stream is not open yet.
type Mark struct{ Key, Value string }

// Writer writes one stream. It is not safe for concurrent use.
type Writer struct {
	Client *Client
	Stream
	Mark Mark
	// Changes are the settings in which the open stream differs from its original. The writer adds those that it must make.
	Changes jsapi.Fields
	// Interim are settings that apply until the stream is open, besides the writer's own.
	Interim jsapi.Fields
	Sources []SourcePosition
	// HasEarlyReader is set if a mirror or source of the stream exists before the stream is open.
	HasEarlyReader bool
	// WhyAlone, unless it is empty, is the caller's reason not to upload to a pair of replicas.
	WhyAlone string
	// Log is told at once why an upload will be slow. It may be nil.
	Log func(text string)
	// Notes say how the stream differs from its original.
	Notes []string

	rights             permissions
	states             map[string]jsapi.ConsumerState // by the consumer's name
	sent               checksum
	lasting            *requiredMessages // of those that were sent
	mayHaveBegun       bool
	sawFollowerCopying bool // a follower was copying, since the last step down
	isPair             bool // it is, or was, uploaded to two replicas
}

// own returns the settings of the open stream.
func (w *Writer) own() jsapi.StreamConfig { return w.Config.With(w.Changes) }

func (w *Writer) name() string {
	changed, _ := w.Changes["name"].(string)
	return cmp.Or(changed, w.Config.Name)
}

func (w *Writer) isMarked(c jsapi.StreamConfig) bool { return c.Metadata[w.Mark.Key] == w.Mark.Value }

func (w *Writer) note(format string, args ...any) {
	w.Notes = append(w.Notes, fmt.Sprintf(format, args...))
}

// ReadBack returns how many of the uploaded messages the stream has, and whether it has all of them unchanged.
func (w *Writer) ReadBack(ctx context.Context) (messages uint64, isSame bool, err error) {
	read := checksum{seed: w.sent.seed}
	_, err = w.Client.Snapshot(ctx, w.name(), w.Bytes, LargeChunkBytes, func(m Message) error {
		if m.Seq <= w.LastSeq {
			read.add(m)
			messages++
		}
		return nil
	})
	return messages, err == nil && read == w.sent, err
}

// Adopt takes the place of Upload for a stream that an earlier run has uploaded. It keeps the changes that this run had to make.
func (w *Writer) Adopt(ctx context.Context, read ReadFunc) error {
	info, err := w.Client.WaitForLeader(ctx, w.name())
	if err != nil {
		return err
	}
	if info.Config.Placement == nil {
		w.Changes["placement"] = nil
	}
	var sources []json.RawMessage
	for i, o := range info.Config.Sources {
		sources = append(sources, o.Raw)
		if i < len(w.Config.Sources) && o.StartSeq != w.Config.Sources[i].StartSeq {
			w.noteSourceStart(o.Name, o.StartSeq)
		}
	}
	w.Changes["sources"] = sources
	_, w.isPair = info.Config.Metadata[uploaderKey]
	if err := w.waitUntilSettled(ctx); err != nil || !w.isPair {
		return err
	}
	w.lasting = w.newRequiredMessages(time.Now())
	if err := read(w.lasting.collect); err != nil {
		return err
	}
	return w.handOver(ctx)
}

// Open lets the consumers go on, and gives the stream its own settings. The settings come last, because they remove the mark.
func (w *Writer) Open(ctx context.Context) error {
	info, err := w.Client.WaitForLeader(ctx, w.name())
	if err != nil || !w.isMarked(info.Config) {
		return err
	}
	if err := w.resumeConsumers(ctx); err != nil {
		return err
	}
	for {
		err = w.Client.UpdateStream(ctx, w.configUntilRelease(w.own()))
		if !w.dropRejectedSetting(err) {
			break
		}
	}
	if err == nil && info.Config.Retention != w.own().Retention {
		return w.waitForStream(ctx)
	}
	return err
}
