package storecheck

import (
	"encoding/json"
	"path/filepath"
)

// isHalfDeleted reports whether a replica lacks its Raft files because its stream is deleted. The server removes these files first, and
// the messages next. If it crashes in between, it removes the messages after its start, when it replays the log of the meta group.
func (s *Store) isHalfDeleted(r *replica) (isDeleted bool) {
	if r.streamDir == "" || exists(r.raftDir) {
		return false
	}
	const removeStreamOp = 2
	visitOperation := func(op byte, data []byte) {
		var assignment struct {
			Group struct {
				Name string `json:"name"`
			} `json:"group"`
		}
		if op == removeStreamOp && json.Unmarshal(data, &assignment) == nil && assignment.Group.Name == r.Group {
			isDeleted = true
		}
	}
	_, _, _ = blockReader{ // a log that cannot be read explains nothing
		dir: filepath.Join(s.raftRoot(), MetaGroup, "msgs"), name: MetaGroup, shouldReread: rereadAll,
		visit: func(_ *block, entry *record) { eachOperation(entry, visitOperation) },
	}.update(nil)
	return isDeleted
}
