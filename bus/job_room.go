package bus

// checkJobs returns an Invalid error if r is for a job room, which must keep every unfinished job, and has a setting
// that could delete one.
func (r Retention) checkJobs() error {
	switch {
	case !r.Jobs:
		return nil
	case r.State:
		return E(Invalid, "a room cannot be both a state room and a job room")
	case r.hasAgeOrCountLimit():
		return E(Invalid, "a job room keeps every unfinished job, however old: it has no limits of age or count").
			WithHint("leave out those limits. To clear them on a room: unibusctl room set ROOM --jobs --max-age 0 --max-messages 0 --min-age 0")
	}
	return nil
}

func (r Retention) hasAgeOrCountLimit() bool {
	return r.MaxAgeSeconds != 0 || r.MaxMessages != 0 || r.WithDefaults().MinAgeSeconds != DefaultMinAge
}

// IsSparse reports whether the room removes messages from the middle of its stream, as state rooms and job rooms do. A
// missing sequence number then doesn't indicate data loss. Such a room never drops its oldest message to make space for
// a new one.
func (r Retention) IsSparse() bool { return r.State || r.Jobs }

var errEncryptedJobRoom = E(Invalid, "a job room cannot be encrypted, because the nodes couldn't store failed jobs (dead letters) in it")

// ConvertToJobRoomCommand returns the command that turns a durable room into a job room. It also clears the limits
// that a job room can't have.
func ConvertToJobRoomCommand(room Room) string {
	command := Command("unibusctl room set %s --jobs", room.ID)
	if room.Retention.hasAgeOrCountLimit() {
		command += " --max-age 0 --max-messages 0 --min-age 0"
	}
	return command
}
