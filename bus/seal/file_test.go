package seal

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"io"
	"testing"
	"testing/iotest"

	"unibus.internal/bus"
)

func encryptFile(t testing.TB, e Epoch, p testUser, name bus.BlobName, content []byte) []byte {
	t.Helper()
	f, err := NewFile(e, p, name, rand.Reader, testTime)
	must(t, err)
	out, err := io.ReadAll(f.Encrypt(bytes.NewReader(content)))
	must(t, err)
	return out
}

func decryptFile(e Epoch, name bus.BlobName, raw []byte, piece int) ([]byte, OpenedFile, error) {
	var out bytes.Buffer
	o := NewOpener(name, &out, func(uint64) (Epoch, error) { return e, nil })
	for len(raw) > 0 {
		n := min(piece, len(raw))
		if _, err := o.Write(raw[:n]); err != nil {
			return nil, OpenedFile{}, err
		}
		raw = raw[n:]
	}
	f, err := o.Finish()
	return out.Bytes(), f, err
}

// A file of any size must decrypt to the same content, also if it arrives in small
// pieces. Encrypting it again must give the same bytes.
func TestFile(t *testing.T) {
	alice, bob := newTestUser(t, "alice"), newTestUser(t, "bob")
	e := newTestEpoch(t, alice, nil, alice.asMember(bus.Owner), bob.asMember(bus.Writer))
	for _, size := range []int{0, 1, FileChunk - 1, FileChunk, FileChunk + 1, 2 * FileChunk, 3*FileChunk + 5} {
		content := make([]byte, size)
		_, _ = rand.Read(content)
		f, err := NewFile(e, bob, "x", rand.Reader, testTime)
		must(t, err)
		raw, err := io.ReadAll(f.Encrypt(bytes.NewReader(content)))
		must(t, err)
		again, err := io.ReadAll(f.Encrypt(iotest.HalfReader(bytes.NewReader(content))))
		must(t, err)
		chunks := max(1, (size+FileChunk-1)/FileChunk)
		if got := FileContentSize(int64(len(raw))); got != int64(size) {
			t.Errorf("%d bytes are reported as %d", size, got)
		}
		if want := fileHeaderSize + size + chunks*fileChunkOverhead + 64; len(raw) != want || !bytes.Equal(raw, again) {
			t.Errorf("%d bytes became %d, want %d; the same again: %v", size, len(raw), want, bytes.Equal(raw, again))
		}
		for _, piece := range []int{1000, FileChunk, len(raw)} {
			got, info, err := decryptFile(e, "x", raw, piece)
			must(t, err)
			if !bytes.Equal(got, content) || info.Sender != bob.Key() || info.Size != int64(size) ||
				info.SHA256 != HashOf(content) || !info.CreatedAt.Equal(testTime) {
				t.Errorf("%d bytes in pieces of %d: %+v", size, piece, info)
			}
		}
	}
}

// A file must not open if somebody changes, removes, repeats or moves a part of it, or
// stores it elsewhere. No member may store a file in another member's name.
func TestFileRejectsTampering(t *testing.T) {
	alice, bob, carol := newTestUser(t, "alice"), newTestUser(t, "bob"), newTestUser(t, "carol")
	e1 := newTestEpoch(t, alice, nil, alice.asMember(bus.Owner), bob.asMember(bus.Writer), carol.asMember(bus.Reader))
	e2 := newTestEpoch(t, alice, e1.Roster, alice.asMember(bus.Owner), bob.asMember(bus.Writer))
	content := bytes.Repeat([]byte("0123456789abcdef"), 3*FileChunk/16)
	raw := encryptFile(t, e1, bob, "x", content)
	refused := func(what string, e Epoch, name bus.BlobName, raw []byte) {
		t.Helper()
		if _, _, err := decryptFile(e, name, raw, 1<<20); err == nil {
			t.Errorf("%s is accepted", what)
		}
	}
	refused("another name", e1, "y", raw)
	refused("another epoch", e2, "x", raw)
	other := Epoch{e1.Roster, keyFrom("another")}
	refused("another key", other, "x", raw)
	for _, at := range []int{
		0, 5, 9, 40, 41, 73, fileHeaderSize, fileHeaderSize + 24, fileHeaderSize + fileSealedChunk,
		len(raw) - 65, len(raw) - 1,
	} {
		changed := bytes.Clone(raw)
		changed[at] ^= 1
		refused(fmt.Sprintf("a bit at %d", at), e1, "x", changed)
	}
	chunk := func(i int) []byte {
		return raw[fileHeaderSize+i*fileSealedChunk : fileHeaderSize+(i+1)*fileSealedChunk]
	}
	signature := raw[len(raw)-64:]
	join := func(parts ...[]byte) []byte { return bytes.Join(append([][]byte{raw[:fileHeaderSize]}, parts...), nil) }
	refused("without its last part", e1, "x", join(chunk(0), chunk(1), signature))
	refused("without its first part", e1, "x", join(chunk(1), chunk(2), signature))
	refused("parts exchanged", e1, "x", join(chunk(1), chunk(0), chunk(2), signature))
	refused("a part twice", e1, "x", join(chunk(0), chunk(0), chunk(1), chunk(2), signature))
	refused("more behind it", e1, "x", append(bytes.Clone(raw), 0))
	refused("without a signature", e1, "x", raw[:len(raw)-64])
	refused("nothing", e1, "x", nil)
	another := encryptFile(t, e1, bob, "x", content)
	refused("a part of another", e1, "x", join(another[fileHeaderSize:fileHeaderSize+fileSealedChunk], chunk(1), chunk(2), signature))

	// All members have the key. It must not let them write files in each other's
	// names.
	forged, err := NewFile(e1, impersonator{carol, bob.Key()}, "x", rand.Reader, testTime)
	must(t, err)
	inBobsName, err := io.ReadAll(forged.Encrypt(bytes.NewReader(content)))
	must(t, err)
	_, _, err = decryptFile(e1, "x", inBobsName, 1<<20)
	wantCode(t, err, bus.Unauthenticated, "a file in another's name")
	if _, err := NewFile(e1, carol, "x", rand.Reader, testTime); bus.CodeOf(err) != bus.Forbidden {
		t.Errorf("a reader writes: %v", err)
	}
}

// If a file changes while it is sent, no nonce ever encrypts two different contents.
func TestFileThatChanges(t *testing.T) {
	alice := newTestUser(t, "alice")
	e := newTestEpoch(t, alice, nil, alice.asMember(bus.Owner))
	f, err := NewFile(e, alice, "x", rand.Reader, testTime)
	must(t, err)
	one, err := io.ReadAll(f.Encrypt(bytes.NewReader([]byte("one"))))
	must(t, err)
	two, err := io.ReadAll(f.Encrypt(bytes.NewReader([]byte("two"))))
	must(t, err)
	if bytes.Equal(one[fileHeaderSize:fileHeaderSize+24], two[fileHeaderSize:fileHeaderSize+24]) {
		t.Error("two contents under one nonce")
	}
	got, _, err := decryptFile(e, "x", two, 1<<20)
	must(t, err)
	if string(got) != "two" {
		t.Errorf("%q", got)
	}
}

// Bytes that a server made up must give an error and never a panic.
func FuzzFile(f *testing.F) {
	alice := newTestUser(f, "alice")
	e := newTestEpoch(f, alice, nil, alice.asMember(bus.Owner))
	file, err := NewFile(e, alice, "x", bytes.NewReader(make([]byte, fileSaltSize)), testTime) // every fuzz worker must make the same file
	must(f, err)
	good, err := io.ReadAll(file.Encrypt(bytes.NewReader([]byte("content"))))
	must(f, err)
	f.Add(good)
	f.Add(good[:len(good)-1])
	f.Fuzz(func(t *testing.T, raw []byte) {
		_, _, err := decryptFile(e, "x", raw, 100)
		if (err == nil) != bytes.Equal(raw, good) {
			t.Errorf("%x: %v", raw, err)
		}
	})
}
