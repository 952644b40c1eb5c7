package streamio

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/maphash"
	"io"
	"strings"
	"time"

	"github.com/klauspost/compress/s2"

	"unibus.internal/cli/unibusctl/internal/longwork"
	"unibus.internal/internal/jsapi"
)

// This file sends a stream to the server that restores it.

const (
	// The server gives up if it needs more than 5 s for a chunk, and a single replica syncs each message to its disk. So chunks
	// are small, and not compressed.
	maxChunkBytes    = 64 << 10
	maxChunkMessages = 128
	// uploadTimeout limits the wait for the server to take a chunk, and loadTimeout for it to have the whole stream.
	uploadTimeout = 20 * time.Second
	loadTimeout   = 2 * time.Minute
)

// TooLargeError is a message above the max_payload of the servers.
type TooLargeError struct {
	Seq   uint64
	Bytes int
}

func (e *TooLargeError) Error() string {
	return fmt.Sprintf("its message %d has %d bytes: the servers need max_payload: %dMB", e.Seq, e.Bytes, (e.Bytes+1<<20-1)>>20)
}

// Upload creates the stream with the messages of read, which the servers refuse if it exists. It returns when one server has all
// messages, and all consumers answer. If sending fails, it removes what the servers have got, also after an interrupt.
func (w *Writer) Upload(ctx context.Context, read ReadFunc) error {
	nc, err := w.Client.Conn(ctx)
	if err != nil {
		return err
	}
	if w.rights, err = w.Client.findRights(ctx); err != nil {
		return err
	}
	w.startSources()
	w.noteLackingRights()
	w.isPair = w.shouldUploadToPair()
	u := &upload{client: w.Client}
	if u.subject, err = w.begin(ctx); err != nil {
		return err
	}
	u.syncsEach = !w.isPair
	defer u.close()
	if err := w.send(ctx, u, int(nc.MaxPayload()), read); err != nil {
		w.abortUpload(ctx, u)
		return explainStall(err)
	}
	if err := w.waitUntilSettled(ctx); err != nil || !w.isPair {
		return err
	}
	return w.handOver(ctx)
}

// explainStall makes it worth another upload if the server has needed over 5 s for a chunk, as on a busy disk. It has no code for that.
func explainStall(err error) error {
	refusal, isRefusal := errors.AsType[*jsapi.Error](err)
	if !isRefusal {
		return err
	}
	if strings.HasSuffix(refusal.Description, " is stalled") || strings.HasSuffix(refusal.Description, io.ErrClosedPipe.Error()) {
		return fmt.Errorf("%w in time: %w", ErrNoResponse, err)
	}
	return err
}

// begin returns the subject for the chunks.
func (w *Writer) begin(ctx context.Context) (subject string, err error) {
	// An interrupt must not cancel the request at once: without its response, the stream that it creates could not be removed.
	beginning, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(cleanupTimeout, cancel) })()
	for ctx.Err() == nil {
		var response struct {
			Subject string `json:"deliver_subject"`
		}
		request := jsapi.WithFields(nil, jsapi.Fields{"config": w.own().With(w.interimSettings()).Raw, "state": w.state()})
		err := w.Client.send(beginning, "$JS.API.STREAM.RESTORE."+w.name(), request, &response, uploadTimeout)
		w.mayHaveBegun = !errors.As(err, new(*jsapi.Error))
		if !w.fallBackToOneReplica(err) && !w.dropRejectedSetting(err) {
			return response.Subject, err
		}
	}
	return "", ctx.Err()
}

// state omits the stream's size. The server would count the size as a reservation, and refuse streams that did fit into the account
// together.
func (w *Writer) state() jsapi.StreamState {
	return jsapi.StreamState{Messages: w.Messages, FirstSeq: w.FirstSeq, LastSeq: w.LastSeq, Consumers: len(w.Consumers)}
}

func (w *Writer) send(ctx context.Context, u *upload, maxPayload int, read ReadFunc) error {
	if err := u.start(ctx, w.state()); err != nil {
		return err
	}
	isPaused := w.pausesConsumers()
	for _, c := range w.Consumers {
		if err := u.addFile(ctx, "consumers/"+c.Name, jsapi.Fields{"config": w.interimConsumerConfig(c, isPaused), "state": w.states[c.Name]}); err != nil {
			return err
		}
	}
	fitter := messageFitter{maxPayload: maxPayload, keepsExpired: !w.own().AllowTTL}
	w.sent = checksum{seed: maphash.MakeSeed()}
	w.lasting = w.newRequiredMessages(time.Now())
	sent := longwork.Counter{What: "stream " + w.name() + ": sent", Total: w.Bytes}
	err := read(func(m Message) error {
		if len(m.Header) > 0 {
			fitter.now = time.Now()
		}
		if m = fitter.fit(withPositions(m, w.Sources)); m.Size() > maxPayload {
			return &TooLargeError{m.Seq, m.Size()}
		}
		w.noteLostPosition(m)
		w.sent.add(m)
		w.lasting.add(m)
		sent.Add(ctx, m.StoredBytes())
		return u.add(ctx, m)
	})
	if err != nil {
		return err
	}
	w.Notes = append(w.Notes, fitter.notes()...)
	return u.finish(ctx)
}

// upload writes an archive in chunks.
type upload struct {
	client    *Client
	subject   string
	syncsEach bool // the server syncs each message
	archive   *s2.Writer
	unsent    bytes.Buffer
	waiting   int // messages since the last flush
	scratch   []byte
	window    *chunkWindow // nil until the first chunk has its response
	isWhole   bool         // the server may have the end of the archive
}

func (u *upload) start(ctx context.Context, state jsapi.StreamState) error {
	nc, err := u.client.Conn(ctx)
	if err != nil {
		return err
	}
	u.archive = s2.NewWriter(&u.unsent, s2.WriterUncompressed(), s2.WriterConcurrency(1), s2.WriterBlockSize(maxChunkBytes))
	if _, err := u.archive.Write([]byte(archiveMagic)); err != nil {
		return err
	}
	began := time.Now()
	if err := u.addFile(ctx, "state.json", state); err != nil {
		return err
	}
	u.window, err = newChunkWindow(nc, u.subject, time.Since(began))
	return err
}

func (u *upload) close() {
	if u.window != nil {
		u.window.close()
	}
}

// addFile sends a file at once, because the server takes longer to create a consumer than to store a message.
func (u *upload) addFile(ctx context.Context, name string, content any) error {
	data, err := json.Marshal(content)
	if err != nil {
		return err
	}
	if err := u.add(ctx, Message{Subject: name, Data: data}); err != nil {
		return err
	}
	return u.flush(ctx)
}

func (u *upload) add(ctx context.Context, m Message) error {
	u.scratch = m.AppendTo(u.scratch[:0])
	if _, err := u.archive.Write(u.scratch); err != nil {
		return err
	}
	if u.waiting++; u.syncsEach && u.waiting == maxChunkMessages {
		return u.flush(ctx)
	}
	return u.sendChunks(ctx, maxChunkBytes)
}

func (u *upload) flush(ctx context.Context) error {
	u.waiting = 0
	if err := u.archive.Flush(); err != nil {
		return err
	}
	return u.sendChunks(ctx, 1)
}

// sendChunks sends what makes chunks of at least minBytes.
func (u *upload) sendChunks(ctx context.Context, minBytes int) (err error) {
	for u.unsent.Len() >= minBytes && err == nil {
		chunk := u.unsent.Next(maxChunkBytes)
		if u.window == nil { // the first chunk is repeated until the server has subscribed
			err = u.client.send(ctx, u.subject, chunk, nil, uploadTimeout)
		} else {
			err = u.window.send(ctx, chunk)
		}
	}
	return err
}

// finish returns when the server has everything.
func (u *upload) finish(ctx context.Context) error {
	u.isWhole = true
	if err := u.add(ctx, Message{}); err != nil {
		return err
	}
	if err := u.flush(ctx); err != nil {
		return err
	}
	if err := u.window.drain(ctx); err != nil {
		return err
	}
	return u.client.send(ctx, u.subject, nil, nil, loadTimeout) // an empty chunk ends the upload
}
