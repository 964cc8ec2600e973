package control

// level says which remote callers may make a call, apart from tenants.
type level int

const (
	// nobody is for calls that are about the gateway's machine, that open a path or an address with its rights, or that
	// need its socket for data.
	nobody level = iota
	admins
	// viewers includes admins. These calls change nothing, and show no data of a volume.
	viewers
)

// rule says who may make a call from another machine.
type rule struct {
	level level
	// tenants is nil unless a tenant may make the call. A tenant may set only these fields.
	tenants fields
}

// fields has the kind of each field, by its path in the request.
type fields map[string]fieldKind

// fieldKind says how a field of a tenant's request is checked. See confine.
type fieldKind int

const (
	// free fields name nothing, or their handler looks only among the tenant's own things.
	free fieldKind = iota
	// volumeName is a volume or a snapshot below the tenant's directory.
	volumeName
	// newName is a volumeName that does not mark a volume as unfinished. optionalName may be empty too.
	newName
	optionalName
	// directoryOrName is a volumeName or the tenant's directory, which is also the default.
	directoryOrName
	// recycledName is a volumeName, or the id of one of the tenant's volumes in the recycle bin.
	recycledName
	// backupName is an id, or begins with a volumeName.
	backupName
	// targetName is the tenant's backup target. optionalTarget may be empty too.
	targetName
	optionalTarget
	// clientName is TENANT or TENANT.SOMETHING.
	clientName
	// required is a bool that must be true.
	required
)

var (
	oneVolume = fields{"name": volumeName}
	oneTask   = fields{"id": free}
)

// rules has a row for each call. A call without one is refused, and fails a test. Besides, a remote caller can give
// a backup place only by the name of a target.
var rules = map[string]rule{
	"Check": {viewers, fields{}}, // of gRPC's health service
	"List":  {nobody, nil},

	"CreateVolume":  {admins, fields{"name": newName, "size_bytes": free, "geometry.block_size": free, "encrypt": free}},
	"ListVolumes":   {viewers, fields{"dir": directoryOrName}},
	"GetVolume":     {viewers, oneVolume},
	"GetUsage":      {viewers, oneVolume},
	"ResizeVolume":  {admins, fields{"name": volumeName, "size_bytes": free}},
	"SetQos":        {admins, nil},
	"RenameVolume":  {admins, fields{"name": volumeName, "new_name": newName}},
	"RemoveVolume":  {admins, fields{"name": volumeName, "purge": free}},
	"ListRecycled":  {viewers, fields{}},
	"RecoverVolume": {admins, fields{"id_or_name": recycledName, "new_name": optionalName}},
	"CheckPool":     {viewers, nil},
	"StartMove":     {admins, nil},
	"StartImport":   {nobody, nil},

	"CreateSnapshots": {admins, fields{"names": volumeName}},
	"ListSnapshots":   {viewers, fields{"name": directoryOrName}},
	"RemoveSnapshot":  {admins, oneVolume},
	"LockSnapshots":   {admins, fields{"names": volumeName, "lock_ns": free}},
	"StartRollback":   {admins, fields{"snapshot": volumeName, "discard": free}},
	"CloneVolume":     {admins, fields{"source": volumeName, "name": newName, "encrypt": free}},
	"CloneUnchanged":  {admins, nil},
	"GetCloneDepth":   {viewers, oneVolume},
	"StartFlatten":    {admins, oneVolume},
	"ListChanges":     {viewers, fields{"snapshot": volumeName, "later": volumeName, "offset": free}},
	"ListAllocated":   {viewers, fields{"name": volumeName, "offset": free}},
	"GetHead":         {nobody, nil},
	"LendSnapshot":    {nobody, nil},
	"GetChangeMark":   {nobody, nil},

	"AllowClient":       {admins, fields{"client": clientName, "volume": directoryOrName, "read_only": free}},
	"DisallowClient":    {admins, fields{"client": clientName, "volume": directoryOrName}},
	"ListPermissions":   {viewers, fields{}},
	"DisconnectClients": {admins, fields{"volume": volumeName, "client": free}},
	"AdmitClient":       {admins, fields{"volume": volumeName, "client": clientName}},

	"CreateBackup":       {admins, fields{"place.name": targetName, "volume_or_snapshot": volumeName}},
	"RestoreBackup":      {admins, fields{"place.name": targetName, "backup": backupName, "volume": newName, "skip_damaged": free, "lazy": free, "encrypt": free}},
	"VerifyBackups":      {admins, fields{"place.name": targetName, "backup": backupName, "data": free}},
	"PruneBackups":       {admins, fields{"place.name": targetName}},
	"ListBackups":        {viewers, fields{"place.name": targetName, "volume": directoryOrName}},
	"RemoveBackup":       {admins, fields{"place.name": targetName, "backup": backupName}},
	"AbandonBackup":      {admins, fields{"volume": volumeName}},
	"AddBackupTarget":    {nobody, nil},
	"RemoveBackupTarget": {admins, nil},
	"ListBackupTargets":  {viewers, fields{}},
	"SetSchedule": {admins, fields{
		"volume": directoryOrName, "target": optionalTarget, "every_ns": free, "keep_last": free, "keep_daily": free, "keep_weekly": free, "lock_ns": free,
	}},
	"RemoveSchedule": {admins, fields{"volume": directoryOrName, "target": optionalTarget}},
	"ListSchedules":  {viewers, fields{"volume": directoryOrName}},

	"ListTasks":  {viewers, fields{}},
	"WaitTask":   {viewers, oneTask},
	"CancelTask": {admins, oneTask},

	"GetStatus":     {viewers, fields{"only_curvebs": required}},
	"GetView":       {viewers, fields{"name": free, "query": free}},
	"MuteProblem":   {admins, nil},
	"UnmuteProblem": {admins, nil},
	"ReportCommand": {nobody, nil},
	"SetTenant":     {admins, nil},
	"RemoveTenant":  {admins, nil},

	"CheckEncryption":   {viewers, fields{}},
	"GetKeyStatus":      {viewers, nil},
	"ExportKeys":        {admins, nil},
	"ConfirmExport":     {admins, nil},
	"RequireEncryption": {admins, nil},
	"GetVolumeKey":      {nobody, nil},

	"SetMirror":     {nobody, nil},
	"DateSnapshot":  {nobody, nil},
	"ListMirrors":   {viewers, nil},
	"SyncMirror":    {admins, nil},
	"PromoteMirror": {admins, nil},
	"DemoteMirror":  {admins, nil},
	"RemoveMirror":  {admins, nil},

	"CreateTarget":      {admins, nil},
	"ListTargets":       {viewers, nil},
	"GetTarget":         {viewers, nil},
	"RemoveTarget":      {admins, nil},
	"AddUnit":           {admins, nil},
	"RemoveUnit":        {admins, nil},
	"AllowInitiator":    {admins, nil},
	"DisallowInitiator": {admins, nil},
	"GetLogin":          {viewers, nil},
	"SetCredential":     {admins, nil},
	"RemoveCredential":  {admins, nil},
	"DrainGateway":      {admins, nil},
	"ListRemaining":     {viewers, nil},
	"ListPortals":       {viewers, nil},

	"MapVolume":         {nobody, nil},
	"UnmapDevice":       {nobody, nil},
	"ListDevices":       {nobody, nil},
	"AddVhostSocket":    {nobody, nil},
	"RemoveVhostSocket": {nobody, nil},
	"GetVhostDisk":      {viewers, nil},
	"ListVhostSockets":  {viewers, nil},
}
