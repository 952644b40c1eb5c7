package record

import (
	"regexp"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

func FuzzBlobName(f *testing.F) {
	pattern := regexp.MustCompile(protocol.BlobNamePattern)
	f.Add("a b.c")
	f.Add("Sto\u0308rung")
	f.Fuzz(func(t *testing.T, s string) {
		name, err := bus.ParseBlobName(s)
		if again, err2 := bus.ParseBlobName(string(name)); err == nil &&
			(err2 != nil || again != name || !pattern.MatchString(string(name)) || !isPathSegment(string(name))) {
			t.Errorf("%q becomes %q, and that %q: %v", s, name, again, err2)
		}
	})
}

// A directory is refused if its names are repeated or unsorted, or if a field is
// invalid.
func TestBlobDirectory(t *testing.T) {
	blob := func(name bus.BlobName) StoredBlob {
		return StoredBlob{bus.BlobInfo{Name: name, Size: 1, SHA256: strings.Repeat("0", 64)}, strings.Repeat("a", 32)}
	}
	good := func() BlobDirectory { return BlobDirectory{1, "ops", []StoredBlob{blob("a"), blob("b")}} }
	if err := good().Validate(); err != nil {
		t.Fatal(err)
	}
	for what, edit := range map[string]func(d *BlobDirectory){
		"version": func(d *BlobDirectory) { d.V = 2 }, "room": func(d *BlobDirectory) { d.Room = "a.b" },
		"order": func(d *BlobDirectory) { d.Blobs[0].Name = "c" }, "twice": func(d *BlobDirectory) { d.Blobs[0].Name = "b" },
		"name": func(d *BlobDirectory) { d.Blobs[0].Name = "../x" }, "size": func(d *BlobDirectory) { d.Blobs[0].Size = -1 },
		"digest": func(d *BlobDirectory) { d.Blobs[0].SHA256 = "x" }, "id": func(d *BlobDirectory) { d.Blobs[0].ID = ">" },
	} {
		d := good()
		if edit(&d); d.Validate() == nil {
			t.Errorf("another %s is accepted", what)
		}
	}
}
