package backup

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"filippo.io/age"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/rescue"
	"unibus.internal/internal/natsd/stream"
)

// Reading stands for what Create has read from a cluster.
type Reading struct {
	At       time.Time
	Want     Contents
	Skip     []bus.AppAccount
	User     record.User
	Parts    []string // the names of the rooms' parts
	Accounts []*AccountContents

	Fails        bool // the backup fails after it has written the rest
	IsOldRelease bool // it is written as by rc.8
}

// Save writes the backup into dir, as `backup create --dir` does.
func (r Reading) Save(t *testing.T, dir string, recipient age.Recipient, signer Signer) (Summary, error) {
	t.Helper()
	snap := &rescue.Snapshot{}
	for _, name := range []string{rescue.PartUsers, rescue.PartRooms, rescue.PartMembers, rescue.PartHandles, rescue.PartRoomKeys, rescue.PartAudit} {
		snap.Parts = append(snap.Parts, rescue.Part{Name: name, Created: r.User.CreatedAt})
	}
	snap.Parts[0].Records = []stream.Record{{Key: r.User.Key.Hex(), Revision: 1, Value: accesstest.Encode(t, r.User)}}
	for _, name := range r.Parts {
		snap.Parts = append(snap.Parts, rescue.Part{Name: name})
	}
	for _, a := range r.Accounts {
		snap.Parts = append(snap.Parts, accountPart(t, a))
	}

	sources := snapshotSources(snap)
	if r.Fails {
		sources = append(sources, partSource{name: "room:unreadable", forEachRecord: func(func(stream.Record) error) (stream.Extent, error) {
			return stream.Extent{}, errors.New("no quorum")
		}})
	}

	to := Target{Path: filepath.Join(dir, FileName(r.At)), NameIfIncomplete: true, accounts: r.Accounts}
	info := snapshotInfo{r.At, stream.NewestLevel}
	if !r.IsOldRelease {
		return to.save(info, sources, r.Want, r.Skip, []age.Recipient{recipient}, signer)
	}
	_, _, err := to.saveToFile(info, sources, []age.Recipient{recipient}, signer) // without a scope
	return Summary{File: to.finalPath()}, errors.Join(err, os.RemoveAll(gapsFile(to.finalPath())))
}

// accountPart returns the part of an account whose streams are empty.
func accountPart(t *testing.T, a *AccountContents) rescue.Part {
	t.Helper()
	part := rescue.Part{Name: accountPartPrefix + string(a.Account)}
	for i, s := range a.Streams {
		saved := savedStream{StreamContents: s, SHA256: newTally().digest(), Config: json.RawMessage(`{"name":"` + s.Stream + `"}`)}
		part.Records = append(part.Records, stream.Record{Key: keyStream, Revision: uint64(i + 1), Value: accesstest.Encode(t, &saved)})
	}
	for _, o := range a.Omitted {
		part.Records = append(part.Records, stream.Record{Key: keyOmitted, Revision: uint64(len(a.Streams) + 1), Value: accesstest.Encode(t, o)})
	}
	return part
}
