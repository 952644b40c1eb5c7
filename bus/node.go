package bus

// NodeFault describes a current or imminent problem of a node. Next is the command that fixes it.
type NodeFault struct {
	What string `json:"what"`
	Next string `json:"next"`

	Code   FaultCode `json:"code,omitempty" doc:"A stable code for the problem. Use it in scripts, because the problem's description may be reworded. Older releases may omit it."`
	Stream string    `json:"stream,omitempty"` // with a Code that is about one stream
}

// FaultCode is the kind of a NodeFault. Codes never change, and `unibusctl help conditions` lists them all.
type FaultCode string

// The codes of warnings about a node's configuration.
const (
	FaultConfigDiffers     FaultCode = "config_differs"     // its accounts, shares or limits are not those of most nodes
	FaultDiskOvercommitted FaultCode = "disk_overcommitted" // the accounts may store more than its disk holds
)
