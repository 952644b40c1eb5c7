package assignments

import (
	"encoding/json"
	"os"

	"unibus.internal/internal/atomicfile"
)

// ID identifies one version of an assignment. It is a hash of the name, the Raft group and, for a consumer, the
// settings. So a consumer that was updated or recreated has another ID.
type ID uint64

// Span is an assignment, with the indexes of the metadata log at which it existed.
type Span struct {
	ID    ID     `json:"id"`
	Name  string `json:"name"` // ACCOUNT/STREAM or ACCOUNT/STREAM/CONSUMER, with the account as nats-server names it
	From  uint64 `json:"from"`
	Until uint64 `json:"until,omitempty"` // the first index without it; 0 if it still exists
}

func (s Span) existsAt(index uint64) bool {
	return s.From <= index && (s.Until == 0 || index < s.Until)
}

// Listing describes a server's assignments at each index from its snapshot to its last committed entry. The zero value
// covers no index.
type Listing struct {
	First uint64 `json:"first"`
	Last  uint64 `json:"last"`
	Spans []Span `json:"spans"`

	Problem string `json:"problem,omitempty"` // why the files can't be read; the listing is then empty
}

func (l Listing) covers(index uint64) bool { return index > 0 && l.First <= index && index <= l.Last }

// namesAt returns the names of the assignments at an index that the listing covers.
func (l Listing) namesAt(index uint64) map[ID]string {
	names := map[ID]string{}
	for _, s := range l.Spans {
		if s.existsAt(index) {
			names[s.ID] = s.Name
		}
	}
	return names
}

// digestAt returns a hash of the assignments at an index that the listing covers.
func (l Listing) digestAt(index uint64) (digest uint64) {
	for _, s := range l.Spans {
		if s.existsAt(index) {
			digest += uint64(s.ID)
		}
	}
	return digest
}

// WriteListing replaces the listing in a file, which it makes readable for the membership service.
func WriteListing(path string, listing Listing) error {
	data, err := json.Marshal(listing)
	if err != nil {
		return err
	}
	return atomicfile.Write(path, data, 0o644, atomicfile.SyncNothing)
}

// listingFile caches the listing in a file.
type listingFile struct {
	path    string
	info    os.FileInfo // of the file that listing was read from
	listing Listing
}

// read returns the current listing. It is empty if the store check hasn't written one yet.
func (f *listingFile) read() Listing {
	info, err := os.Stat(f.path)
	if err != nil {
		return Listing{}
	}
	if f.info != nil && info.ModTime().Equal(f.info.ModTime()) && os.SameFile(info, f.info) {
		return f.listing
	}

	var listing Listing
	data, err := os.ReadFile(f.path)
	if err != nil {
		return Listing{Problem: "the store check's list is unreadable"}
	}
	if err := json.Unmarshal(data, &listing); err != nil {
		return Listing{Problem: "the store check's list is invalid"}
	}

	f.info = info
	f.listing = listing
	return listing
}
