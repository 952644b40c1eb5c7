package sys

import "time"

const (
	// RestoreNoticeSubject is the subject, in account CTRL, on which a restore says that it is writing users. Meanwhile the auth
	// services close the login of an unknown key or token, instead of refusing it. The message is empty.
	RestoreNoticeSubject = "unibus.ask.restore.users"
	// RestoreNoticeInterval is the time between two such notices.
	RestoreNoticeInterval = time.Second
)
