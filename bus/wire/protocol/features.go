package protocol

// FeaturesHeader is the HTTP request header in which a client lists the features that it understands, separated by commas.
const FeaturesHeader = "Unibus-Features"

// TopicsFeature is the entry of FeaturesHeader with which a client says that it knows a membership's topic permissions. Other
// clients see the role of such a membership as [bus.LimitedRole].
const TopicsFeature = "topics"

// ReadStreamFeature is the entry of FeaturesHeader with which a client says that it knows the read-stream preset. Other clients
// see the mode of permissions that contain this preset as [bus.AccountExtended].
const ReadStreamFeature = "read-stream"

// RightsFeature is the entry of FeaturesHeader with which a client says that it understands extended permissions, such
// as presets. Other clients see the mode of such permissions as [bus.AccountExtended].
const RightsFeature = "rights"

// ReplaceMemberFeature is the entry of ClusterNode.Features with which a node says that it accepts MemberGrant.Replace.
const ReplaceMemberFeature = "replace-member"

// AuditorFeature is the entry of FeaturesHeader with which a client says that it knows the role Auditor. Other clients see an
// auditor as a Member, with IsAuditor set.
const AuditorFeature = "auditor"

// OwnersFeature is the entry of FeaturesHeader with which a client says that it knows account owners, and won't prune what they
// control. Other clients see the mode of an owner's permissions as [bus.AccountExtended], and can't list all invites once the
// cluster has owners.
const OwnersFeature = "owners"
