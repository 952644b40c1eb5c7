package backup

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/klauspost/compress/s2"
	"github.com/nats-io/nats.go"
)

// This file creates one stream of an application account from its copy.

const (
	// The server gives up if it needs more than 5 s for a chunk, and it syncs each message to its disk. So chunks are small, and
	// not compressed.
	maxChunkBytes    = 64 << 10
	maxChunkMessages = 128
	// maxChunksInFlight bounds what other messages on the same connections have to wait behind.
	maxChunksInFlight = 8
	// uploadTimeout limits the wait for the server to take a chunk, and loadTimeout for it to have the whole stream.
	uploadTimeout = 20 * time.Second
	loadTimeout   = 2 * time.Minute
	// minCatchUpRate is the bytes per second at which followers are expected to get a restored stream from its leader.
	minCatchUpRate = 256 << 10
)

// upload sends a stream to the server that restores it.
type upload struct {
	client  *accountClient
	subject string
	archive *s2.Writer
	unsent  bytes.Buffer
	waiting int // messages since the last chunk
	scratch []byte
	window  *chunkWindow // if nil, each chunk waits for its response
}

// beginUpload asks the servers to restore a stream, which they refuse if it exists. Once they have begun, it returns the upload even
// with an error.
func beginUpload(ctx context.Context, c *accountClient, s StreamContents, config json.RawMessage, consumers []restoredConsumer) (*upload, error) {
	// The state omits the stream's size. The server would count the size as a reservation, and refuse streams that
	// did fit into the account together.
	state := streamState{Messages: s.Messages, FirstSeq: s.FirstSeq, LastSeq: s.LastSeq, Consumers: len(consumers)}
	request, err := json.Marshal(fields{"config": config, "state": state})
	if err != nil {
		return nil, err
	}
	var response struct {
		Subject string `json:"deliver_subject"`
	}
	if err := c.send(ctx, "$JS.API.STREAM.RESTORE."+s.Stream, request, &response, uploadTimeout); err != nil {
		return nil, err
	}
	u := &upload{client: c, subject: response.Subject}
	u.archive = s2.NewWriter(&u.unsent, s2.WriterUncompressed(), s2.WriterConcurrency(1), s2.WriterBlockSize(maxChunkBytes))
	if _, err := u.archive.Write([]byte(archiveMagic)); err != nil {
		return u, err
	}
	if err := u.addFile(ctx, "state.json", state); err != nil {
		return u, err
	}
	for _, consumer := range consumers {
		if err := u.addFile(ctx, "consumers/"+consumer.name, consumer); err != nil {
			return u, err
		}
	}
	return u, nil
}

// addFile sends a file at once, because the server takes longer to create a consumer than to store a message.
func (u *upload) addFile(ctx context.Context, name string, content any) error {
	data, err := json.Marshal(content)
	if err != nil {
		return err
	}
	if err := u.add(ctx, entry{name: name, data: data}); err != nil {
		return err
	}
	return u.flush(ctx)
}

func (u *upload) add(ctx context.Context, e entry) error {
	u.scratch = e.appendTo(u.scratch[:0])
	if _, err := u.archive.Write(u.scratch); err != nil {
		return err
	}
	u.waiting++
	if u.waiting < maxChunkMessages && u.unsent.Len() == 0 {
		return nil
	}
	return u.flush(ctx)
}

func (u *upload) flush(ctx context.Context) error {
	u.waiting = 0
	if err := u.archive.Flush(); err != nil {
		return err
	}
	for u.unsent.Len() > 0 {
		if err := u.sendChunk(ctx, u.unsent.Next(maxChunkBytes)); err != nil {
			return err
		}
	}
	return nil
}

func (u *upload) sendChunk(ctx context.Context, chunk []byte) error {
	if u.window != nil {
		return u.window.send(ctx, u.subject, chunk)
	}
	return u.client.send(ctx, u.subject, chunk, nil, uploadTimeout)
}

// finish returns when the stream's leader has everything.
func (u *upload) finish(ctx context.Context) error {
	if err := u.add(ctx, entry{}); err != nil {
		return err
	}
	if err := u.flush(ctx); err != nil {
		return err
	}
	if u.window != nil {
		if err := u.window.shrinkTo(ctx, 0); err != nil {
			return err
		}
	}
	return u.client.send(ctx, u.subject, nil, nil, loadTimeout) // an empty chunk ends the archive
}

// chunkWindow sends chunks without waiting for each response, so that the server need not wait for the next chunk.
type chunkWindow struct {
	nc        *nats.Conn
	responses *nats.Subscription
	inFlight  int
}

func (w *chunkWindow) send(ctx context.Context, subject string, chunk []byte) error {
	if err := w.shrinkTo(ctx, maxChunksInFlight-1); err != nil {
		return err
	}
	w.inFlight++
	return w.nc.PublishRequest(subject, w.responses.Subject, chunk)
}

// shrinkTo waits until no more than count chunks lack their response.
func (w *chunkWindow) shrinkTo(ctx context.Context, count int) error {
	for ; w.inFlight > count; w.inFlight-- {
		waiting, cancel := context.WithTimeout(ctx, uploadTimeout)
		m, err := w.responses.NextMsgWithContext(waiting)
		cancel()
		if err != nil {
			return cmp.Or(ctx.Err(), errNoResponse)
		}
		if err := decodeResponse(m.Data, nil); err != nil {
			return err
		}
	}
	return nil
}

// transferTimeout limits the time for which a stream is on its way to a server.
func transferTimeout(s StreamContents) time.Duration {
	return loadTimeout + time.Duration(s.Bytes/minCatchUpRate)*time.Second
}

// waitUntilRestored waits until a restored stream has a leader, and its lasting consumers answer.
func (c *accountClient) waitUntilRestored(ctx context.Context, s StreamContents, consumers []streamConsumer) error {
	return retryEagerly(ctx, transferTimeout(s), func(ctx context.Context) error {
		var info streamInfo
		if err := c.call(ctx, "STREAM.INFO."+s.Stream, nil, &info); err != nil {
			return errors.New(err.Error()) // drop the error's type, so that a refusal is retried too
		}
		if info.Cluster.Leader == "" || info.State.LastSeq < s.LastSeq {
			return errNoLeader
		}
		return c.checkConsumers(ctx, s.Stream, consumers)
	})
}

func (c *accountClient) checkConsumers(ctx context.Context, name string, consumers []streamConsumer) error {
	if len(consumers) == 0 {
		return nil
	}
	list, err := c.listOnce(ctx, "CONSUMER.LIST."+name)
	if err != nil {
		return err
	}
	for _, want := range consumers {
		if settingsOf(want.Config).InactiveThreshold > 0 { // it may have expired already
			continue
		}
		if !slices.ContainsFunc(list.Consumers, func(c consumerInfo) bool { return c.Name == want.Name }) {
			return fmt.Errorf("its consumer %s does not answer", want.Name)
		}
	}
	return nil
}
