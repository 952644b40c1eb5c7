package rescue

import (
	"slices"
	"strings"
	"time"

	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// NodeState is the state backup that a node keeps on its own disk: the newest users, rooms and members that it has seen
// in one users stream. A stream that is recreated gets a NodeState of its own, so that an empty cluster never replaces
// the records that a restore needs.
type NodeState struct {
	Node    string          `json:"node"`
	Created time.Time       `json:"created"` // creation time of the users stream
	At      time.Time       `json:"at"`
	Level   stream.Level    `json:"level"`
	Records []stream.Record `json:"records"` // with their keys in the users stream
}

// NewNodeState returns the state backup of a node's records. Like every backup, it lacks the secrets of invites.
func NewNodeState(node string, records lease.Snapshot) NodeState {
	s := NodeState{Node: node, Created: records.Created, At: records.Now, Level: records.Level, Records: slices.Collect(records.Raw())}
	dropInviteSecrets(s.Records)
	return s
}

// Name returns the file name of the state backup, which is the same on every node. Names sort by their stream's age.
func (s NodeState) Name() string {
	return "users-" + s.Created.UTC().Format("20060102T150405.000Z") + ".nodestate"
}

// LastRevision returns the revision of the newest record.
func (s NodeState) LastRevision() uint64 { return lastRevision(s.Records) }

func lastRevision(records []stream.Record) (last uint64) {
	for _, r := range records {
		last = max(last, r.Revision)
	}
	return last
}

// accessRecords holds users, rooms and members by their keys in the users stream.
type accessRecords map[string]stream.Record

// accessParts are the parts of a snapshot that come from the users stream.
var accessParts = []string{PartUsers, PartRooms, PartMembers}

func (s *Snapshot) accessRecords() accessRecords {
	records := accessRecords{}
	for _, name := range accessParts {
		for _, r := range s.Part(name).Records {
			_, r.Key = stream.Join(bucketByPart[name], r.Key)
			records[r.Key] = r
		}
	}
	return records
}

// withAccessRecords returns a copy of s that has these users, rooms and members.
func (s *Snapshot) withAccessRecords(records accessRecords) *Snapshot {
	byBucket := map[string][]stream.Record{}
	for _, r := range records {
		bucket, key := stream.Split(stream.Users, r.Key)
		r.Key = key
		byBucket[bucket] = append(byBucket[bucket], r)
	}

	updated := *s
	updated.users = nil
	updated.Parts = slices.Clone(s.Parts)
	for _, name := range accessParts {
		part := updated.Part(name)
		part.Records = byBucket[bucketByPart[name]]
		sortRecords(part.Records)
	}
	return &updated
}

// userIn returns the user that a record of the users stream describes, if it is a readable user record.
func userIn(r stream.Record) (_ *record.User, isUser bool) {
	if strings.Contains(r.Key, ".") { // a user's key has one token
		return nil, false
	}
	u, err := access.DecodeUser(r)
	return u, err == nil
}
