package power

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
)

const filesRoom = "files"

// files stores and deletes files. They all share one stream, from which a deletion purges their chunks.
type files struct {
	api    *sdk.Client
	count  int
	stored []file // oldest first
}

type file struct {
	name    bus.BlobName
	content []byte
}

func (w *world) newFiles() *files {
	w.addRoom(filesRoom, bus.RoomOptions{})
	return &files{api: w.api}
}

func (f *files) step(ctx context.Context, random *rand.Rand) error {
	if len(f.stored) <= random.IntN(8) {
		return f.put(ctx, randomBytes(random, 1<<(8+random.IntN(11))))
	}
	at := len(f.stored) - 1 // the server then has to remember a sequence whose message is gone
	if random.IntN(2) == 0 {
		at = random.IntN(len(f.stored))
	}
	name := f.stored[at].name
	f.stored = slices.Delete(f.stored, at, at+1)
	return confirm(ctx, func(ctx context.Context) error { return errorOf(f.api.DeleteBlob(ctx, filesRoom, name)) })
}

func (f *files) put(ctx context.Context, content []byte) error {
	f.count++
	name := bus.BlobName(fmt.Sprint("file", f.count))
	f.stored = append(f.stored, file{name, content})
	return putFile(ctx, f.api, filesRoom, name, content)
}

func putFile(ctx context.Context, api *sdk.Client, room bus.RoomID, name bus.BlobName, content []byte) error {
	return confirm(ctx, func(ctx context.Context) error {
		return errorOf(api.PutBlob(ctx, room, name, bytes.NewReader(content), sdk.BlobOptions{}))
	})
}

func (f *files) verify(ctx context.Context) error {
	list, err := f.api.Blobs(ctx, filesRoom)
	if err != nil {
		return err
	}
	for _, listed := range list.Blobs {
		if !slices.ContainsFunc(f.stored, func(want file) bool { return want.name == listed.Name }) {
			return fmt.Errorf("%s is back", listed.Name)
		}
	}
	for _, want := range f.stored {
		var got bytes.Buffer
		if _, err := f.api.GetBlob(ctx, filesRoom, want.name, &got, sdk.BlobOptions{}); err != nil {
			return fmt.Errorf("%s: %w", want.name, err)
		}
		if !bytes.Equal(got.Bytes(), want.content) {
			return fmt.Errorf("%s has changed", want.name)
		}
	}
	return nil
}
