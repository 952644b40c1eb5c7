package bus

// Revisions has a mark for each kind of data, which changes when that data does. Read the marks before a list, and read
// the list again when they differ. Only compare them for equality. A mark may also change for other reasons, such as when
// another node responds. An empty mark means that the node can't tell.
type Revisions struct {
	Access      string `json:"access" doc:"Changes when a user, grant, token, workload login, room or membership is written or expires."`
	Audit       string `json:"audit" doc:"Changes when the audit log grows, as it does after a change to an invite or a file. Empty if the log is unavailable."`
	Connections string `json:"connections" doc:"Changes when a node reports that a client has connected or disconnected."`
}
