package snapshot

import (
	"bytes"
	"context"
	"encoding/json"
	"time"

	"github.com/klauspost/compress/s2"
	"github.com/nats-io/nats.go"

	"unibus.internal/internal/natsd/jsapi"
)

// maxChunkBytes is how much of the archive is sent at once. The server gives up if it needs more than 5 s for a chunk,
// and a single replica syncs each message to disk. So chunks are small, and aren't compressed.
const maxChunkBytes = 64 << 10

// archiveWriter encodes an archive into a buffer.
type archiveWriter struct {
	encoder  *s2.Writer
	unsent   bytes.Buffer
	head     []byte // reused for each entry
	messages uint64
}

// newArchiveWriter begins an archive for a stream with the given state. The encoder starts no goroutine, so each full
// block is in unsent when a write returns.
func newArchiveWriter(state any) (*archiveWriter, error) {
	w := &archiveWriter{}
	w.encoder = s2.NewWriter(&w.unsent, s2.WriterUncompressed(), s2.WriterConcurrency(1), s2.WriterBlockSize(maxChunkBytes))
	if _, err := w.encoder.Write([]byte(archiveMagic)); err != nil {
		return nil, err
	}
	return w, w.writeFile("state.json", state)
}

func (w *archiveWriter) write(m Message) error {
	if m.Seq != 0 {
		w.messages++
	}
	w.head = m.AppendHead(w.head[:0])
	if _, err := w.encoder.Write(w.head); err != nil {
		return err
	}
	_, err := w.encoder.Write(m.Data)
	return err
}

func (w *archiveWriter) writeFile(name string, content any) error {
	data, err := json.Marshal(content)
	if err != nil {
		return err
	}
	return w.write(Message{Subject: name, Data: data})
}

// Upload sends an archive to the server that restores a stream from it. Add the consumers first, and then the messages
// in order. After an error, the upload can't continue. It is not safe for concurrent use.
type Upload struct {
	archive    *archiveWriter
	sender     *chunkSender
	lastSentAt time.Time
}

// NewUpload begins an archive with the stream's state, but sends nothing yet. subject is the deliver_subject in the
// server's response to STREAM.RESTORE. The caller must close the upload.
func NewUpload(nc *nats.Conn, subject string, state any, window Window) (*Upload, error) {
	archive, err := newArchiveWriter(state)
	if err != nil {
		return nil, err
	}
	sender, err := newChunkSender(nc, subject, window)
	if err != nil {
		return nil, err
	}
	return &Upload{archive: archive, sender: sender}, nil
}

// Close stops listening for the server's responses. It may be called more than once.
func (u *Upload) Close() { u.sender.close() }

// AddConsumer adds a consumer to the archive. It sends it immediately, because the server takes longer to create a
// consumer than to store a message.
func (u *Upload) AddConsumer(ctx context.Context, name string, config, state any) error {
	if err := u.archive.writeFile("consumers/"+name, jsapi.Fields{"config": config, "state": state}); err != nil {
		return err
	}
	return u.Flush(ctx)
}

// Add appends m to the archive, and sends any chunks that are full.
func (u *Upload) Add(ctx context.Context, m Message) error {
	if err := u.archive.write(m); err != nil {
		return err
	}
	return u.sendChunks(ctx, maxChunkBytes)
}

// Flush sends everything that has been added so far.
func (u *Upload) Flush(ctx context.Context) error {
	if err := u.archive.encoder.Flush(); err != nil {
		return err
	}
	return u.sendChunks(ctx, 1)
}

// PadIfIdle sends padding if nothing has been sent for idle. The server aborts a restore after 5 s of silence.
func (u *Upload) PadIfIdle(ctx context.Context, idle time.Duration) error {
	if time.Since(u.lastSentAt) < idle {
		return nil
	}

	const paddingBlockType = 0x80 // an s2 reader skips such a block
	if err := u.archive.encoder.AddSkippableBlock(paddingBlockType, []byte{0}); err != nil {
		return err
	}
	return u.sendChunks(ctx, 1)
}

// Finish ends the archive, and waits until the stream's leader has stored all of it.
func (u *Upload) Finish(ctx context.Context) error {
	if err := u.Add(ctx, Message{}); err != nil { // an empty entry marks the end
		return err
	}
	if err := u.Flush(ctx); err != nil {
		return err
	}
	return u.sender.finish(ctx)
}

// sendChunks sends chunks of the archive until fewer than minBytes are left unsent.
func (u *Upload) sendChunks(ctx context.Context, minBytes int) error {
	for unsent := &u.archive.unsent; unsent.Len() >= minBytes; {
		if err := u.sender.send(ctx, unsent.Next(maxChunkBytes), u.archive.messages); err != nil {
			return err
		}
		u.lastSentAt = time.Now()
	}
	return nil
}
