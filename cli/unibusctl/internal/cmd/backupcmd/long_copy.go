package backupcmd

import (
	"context"
	"io"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/cli/unibusctl/internal/longwork"
	"unibus.internal/internal/wording"
)

// This file limits the time of the command that uploads a full backup. The only sign of its progress is how much it has
// read.

// uploadStallTimeout is long, because a command may read many parts ahead, and then send them over a slow link.
const uploadStallTimeout = time.Hour

type uploadFunc = func(ctx context.Context, name string, file io.Reader, size int64) error

// uploadWithStallTimeout calls upload on a backup file and logs the progress. It cancels the upload if that stops
// reading the file for uploadStallTimeout.
func uploadWithStallTimeout(ctx context.Context, a *cmdutil.App, upload uploadFunc, name string, file io.Reader, size int64) error {
	ctx, cancel := longwork.WithLimit(longwork.WithLog(ctx, a.Infof), uploadStallTimeout)
	defer cancel()

	err := upload(ctx, name, &progressReader{ctx: ctx, file: file, remaining: size, sent: longwork.Counter{What: name + ": sent", Total: size}}, size)
	if err != nil && longwork.HasStalled(ctx) {
		return bus.E(bus.Unavailable, "the off-site upload stalled, so backup "+
			"%s was not copied: the upload command made no progress for at least %s", name, wording.FormatDuration(uploadStallTimeout)).
			WithHint("check the backup destination. The node retries the upload automatically")
	}
	return err
}

// progressReader reports the bytes that are read from file as progress of the work in ctx.
type progressReader struct {
	ctx       context.Context
	file      io.Reader
	remaining int64
	sent      longwork.Counter
}

// Read reads from the backup file for an upload command, and reports the bytes as progress, which keeps the upload from
// being canceled as stalled.
func (r *progressReader) Read(p []byte) (int, error) {
	n, err := r.file.Read(p)
	r.sent.Add(r.ctx, int64(n))

	// After reading the last byte, the command may still have to send the whole file or fetch it back, so allow time
	// for that.
	if r.remaining -= int64(n); n > 0 && r.remaining == 0 {
		longwork.Allow(r.ctx, streamio.TransferTimeout(r.sent.Total))
	}
	return n, err
}
