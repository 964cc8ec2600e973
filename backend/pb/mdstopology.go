package pb

import (
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/text/plain"
)

// CopysetOf is a copyset as it goes over the wire.
func CopysetOf(c backend.Copyset) *Copyset {
	return &Copyset{Id: uint32(c.ID), Peers: each.ID[uint32](c.Peers)}
}

// ToBackend converts the copyset. ErrIO if it is not valid.
func (m *Copyset) ToBackend() (backend.Copyset, error) {
	c := backend.Copyset{ID: backend.CopysetID(m.GetId()), Peers: each.ID[backend.ServerID](m.GetPeers())}
	if c.ID == 0 || len(c.Peers) == 0 {
		return backend.Copyset{}, fmt.Errorf("%w: the MDS answered with %s of %d peers", backend.ErrIO, c.ID, len(c.Peers))
	}
	return c, nil
}

// ServerOf is a chunkserver as it goes over the wire.
func ServerOf(s backend.ServerInfo) *Server {
	return &Server{
		Id: uint32(s.ID), Uuid: s.UUID, Address: s.Address, PeerAddress: s.PeerAddress, Zone: s.Zone, Machine: s.Machine, Pid: int64(s.PID),
		State: string(s.State), UsedBytes: s.UsedBytes, FreeBytes: s.FreeBytes, Trouble: s.Trouble,
		Copysets: int64(s.Copysets), Leaders: int64(s.Leaders), Older: s.Older, Cluster: s.Cluster, SinceNs: NsOf(s.Since), Silent: s.Silent,
		UnreachedBy: s.UnreachedBy, UnreachedSinceNs: NsOf(s.UnreachedSince),
		ReserveBytes: s.ReserveBytes, MaintainedUntilNs: NsOf(s.MaintainedUntil), Waits: s.Waits, Late: s.Late, OnlyLostData: s.OnlyLostData,
		Program: s.Program, Version: s.Version, Problems: s.Problems.Encode(), Pool: PoolOf(backend.PoolInfo{Pool: s.Pool}), Medium: string(s.Medium),
	}
}

// RegisterOf is a chunkserver that registers, as it goes over the wire.
func RegisterOf(s backend.ServerInfo) *RegisterRequest {
	m := &RegisterRequest{Uuid: s.UUID, Address: s.Address, PeerAddress: s.PeerAddress, Zone: s.Zone, Machine: s.Machine, Pid: int64(s.PID), Cluster: s.Cluster, Server: uint32(s.ID), Metadata: ProgressOf(s.Metadata)}
	m.Program, m.Version, m.Pool = s.Program, s.Version, PoolOf(backend.PoolInfo{Pool: s.Pool})
	if s.Life != nil {
		m.StartNumber, m.Starts, m.AsIs = s.Life.Number, s.Life.Starts, s.Life.AsIs
	}
	return m
}

// ToBackend converts the request, unchecked.
func (m *RegisterRequest) ToBackend() backend.ServerInfo {
	s := backend.ServerInfo{
		ID: backend.ServerID(m.GetServer()), UUID: m.GetUuid(), Address: m.GetAddress(), PeerAddress: m.GetPeerAddress(),
		Zone: m.GetZone(), Machine: m.GetMachine(), PID: int(m.GetPid()), Cluster: m.GetCluster(), Metadata: m.GetMetadata().ToBackend(),
		Program: m.GetProgram(), Version: m.GetVersion(), Pool: m.GetPool().ToBackend().Pool,
	}
	if m.GetStartNumber() != 0 {
		s.Life = &backend.Life{Number: m.GetStartNumber(), Starts: m.GetStarts(), AsIs: m.GetAsIs()}
	}
	return s
}

// ServersOf is ServerOf for each.
func ServersOf(infos []backend.ServerInfo) []*Server {
	return each.Map(infos, ServerOf)
}

// ToBackend converts the chunkserver. ErrIO if it is not valid.
func (m *Server) ToBackend() (backend.ServerInfo, error) {
	s := backend.ServerInfo{
		ID: backend.ServerID(m.GetId()), UUID: m.GetUuid(), Address: m.GetAddress(), PeerAddress: m.GetPeerAddress(),
		Zone: m.GetZone(), Machine: m.GetMachine(), PID: int(m.GetPid()),
		State: backend.ServerState(m.GetState()), UsedBytes: m.GetUsedBytes(), FreeBytes: m.GetFreeBytes(), Trouble: m.GetTrouble(),
		Copysets: int(m.GetCopysets()), Leaders: int(m.GetLeaders()), Older: m.GetOlder(), Cluster: m.GetCluster(), Since: TimeOf(m.GetSinceNs()), Silent: m.GetSilent(),
		UnreachedBy: m.GetUnreachedBy(), UnreachedSince: TimeOf(m.GetUnreachedSinceNs()),
		ReserveBytes: m.GetReserveBytes(), MaintainedUntil: TimeOf(m.GetMaintainedUntilNs()), Waits: m.GetWaits(), Late: m.GetLate(), OnlyLostData: m.GetOnlyLostData(),
		Program: m.GetProgram(), Version: m.GetVersion(), Problems: problem.Decode(m.GetProblems()),
		Pool: m.GetPool().ToBackend().Pool, Medium: backend.Medium(m.GetMedium()),
	}
	if s.ID == 0 || s.Address == "" {
		return backend.ServerInfo{}, fmt.Errorf("%w: the MDS answered with %s at %.80q", backend.ErrIO, s.ID, s.Address)
	}
	return s, nil
}

// ServerInfos is ToBackend for each.
func ServerInfos(wire []*Server) ([]backend.ServerInfo, error) {
	return each.Try(wire, (*Server).ToBackend)
}

// ReplicaOf is a replica's status as it goes over the wire.
func ReplicaOf(s backend.ReplicaStatus) *ReplicaReport {
	return &ReplicaReport{
		Copyset: uint32(s.Copyset), State: string(s.State), Leader: uint32(s.Leader), Term: s.Term,
		Voters: each.ID[uint32](s.Voters), Learners: each.ID[uint32](s.Learners), Committed: s.Committed, Applied: s.Applied, LogEnd: s.LogEnd,
		NewestChunk: uint64(s.NewestChunk), BehindSinceNs: NsOf(s.BehindSince), Bytes: s.Bytes, Load: s.Load, LogFull: s.LogFull, Lost: lostRangesOf(s.Lost),
		AwaitsVoter: s.AwaitsVoter, NearLoad: s.NearLoad,
		StateFill: s.StateFill,
	}
}

// ToBackend converts the status, unchecked.
func (m *ReplicaReport) ToBackend() backend.ReplicaStatus {
	return backend.ReplicaStatus{
		Copyset: backend.CopysetID(m.GetCopyset()), State: backend.ReplicaState(m.GetState()),
		Leader: backend.ServerID(m.GetLeader()), Term: m.GetTerm(),
		Voters: each.ID[backend.ServerID](m.GetVoters()), Learners: each.ID[backend.ServerID](m.GetLearners()),
		Committed: m.GetCommitted(), Applied: m.GetApplied(), LogEnd: m.GetLogEnd(),
		NewestChunk: backend.ChunkID(m.GetNewestChunk()), BehindSince: TimeOf(m.GetBehindSinceNs()),
		Bytes: m.GetBytes(), Load: m.GetLoad(), LogFull: m.GetLogFull(), Lost: lostRanges(m.GetLost()), StateFill: m.GetStateFill(),
		AwaitsVoter: m.GetAwaitsVoter(), NearLoad: m.GetNearLoad(),
	}
}

// ProgressOf is the progress of metadata as it goes over the wire.
func ProgressOf(p backend.Progress) *Progress {
	if p == (backend.Progress{}) {
		return nil
	}
	return &Progress{History: p.History, Restores: p.Restores, Index: p.Index, Writer: p.Writer}
}

// ToBackend converts the progress.
func (m *Progress) ToBackend() backend.Progress {
	return backend.Progress{History: m.GetHistory(), Restores: m.GetRestores(), Index: m.GetIndex(), Writer: m.GetWriter()}
}

// RestoreOf is a restore as it goes over the wire.
func RestoreOf(r backend.Restore) *Restore {
	m := &Restore{BackupAtNs: NsOf(r.BackupAt), AtNs: NsOf(r.At), Kept: each.Map(r.Kept, keptDataOf), Held: each.Map(r.Held, keptDataOf)}
	for _, n := range r.Newer {
		m.Newer = append(m.Newer, &Restore_NewerChunks{Volume: uint64(n.Volume), Name: []byte(n.Name), Chunks: int64(n.Chunks), Bytes: n.Bytes})
	}
	for _, o := range r.Obsolete {
		m.Obsolete = append(m.Obsolete, &Restore_ObsoleteRecord{Volume: uint64(o.Volume), Name: []byte(o.Name), Fate: string(o.Fate)})
	}
	return m
}

func keptDataOf(k backend.KeptData) *Restore_KeptData {
	return &Restore_KeptData{Volume: uint64(k.Volume), Name: []byte(k.Name), Bytes: k.Bytes, Snapshots: int64(k.Snapshots), Lost: k.Lost}
}

func (m *Restore_KeptData) toBackend() backend.KeptData {
	return backend.KeptData{Volume: backend.VolumeID(m.GetVolume()), Name: string(m.GetName()), Bytes: m.GetBytes(), Snapshots: int(m.GetSnapshots()), Lost: m.GetLost()}
}

// ToBackend converts the restore.
func (m *Restore) ToBackend() backend.Restore {
	r := backend.Restore{BackupAt: TimeOf(m.GetBackupAtNs()), At: TimeOf(m.GetAtNs())}
	r.Kept, r.Held = each.Map(m.GetKept(), (*Restore_KeptData).toBackend), each.Map(m.GetHeld(), (*Restore_KeptData).toBackend)
	for _, n := range m.GetNewer() {
		r.Newer = append(r.Newer, backend.NewerChunks{Volume: backend.VolumeID(n.GetVolume()), Name: string(n.GetName()), Chunks: int(n.GetChunks()), Bytes: n.GetBytes()})
	}
	for _, o := range m.GetObsolete() {
		r.Obsolete = append(r.Obsolete, backend.ObsoleteRecord{Volume: backend.VolumeID(o.GetVolume()), Name: string(o.GetName()), Fate: backend.Fate(o.GetFate())})
	}
	return r
}

// HeartbeatOf is a report as it goes over the wire.
func HeartbeatOf(r backend.Report) *HeartbeatRequest {
	return &HeartbeatRequest{
		Server: uint32(r.Server), Uuid: r.UUID, UsedBytes: r.UsedBytes, FreeBytes: r.FreeBytes,
		// It may quote an operating system, and so have invalid UTF-8.
		Trouble: plain.Valid(r.Trouble), Draining: r.Draining, Replicas: each.Map(r.Replicas, ReplicaOf),
		Process: r.Process, Number: r.Number, Metadata: ProgressOf(r.Metadata), ReserveBytes: r.ReserveBytes, OnlyLostData: r.OnlyLostData,
		Machine: r.Machine, Version: r.Version, Program: r.Program, TimeScale: uint32(r.TimeScale), Book: r.Book, Problems: r.Problems.Encode(), Medium: string(r.Medium),
	}
}

// ToBackend converts the report, unchecked.
func (m *HeartbeatRequest) ToBackend() backend.Report {
	return backend.Report{
		Server: backend.ServerID(m.GetServer()), UUID: m.GetUuid(), UsedBytes: m.GetUsedBytes(), FreeBytes: m.GetFreeBytes(),
		Trouble: m.GetTrouble(), Draining: m.GetDraining(), Replicas: each.Map(m.GetReplicas(), (*ReplicaReport).ToBackend),
		Process: m.GetProcess(), Number: m.GetNumber(), Metadata: m.GetMetadata().ToBackend(), ReserveBytes: m.GetReserveBytes(),
		OnlyLostData: m.GetOnlyLostData(), Machine: m.GetMachine(), Version: m.GetVersion(), Program: m.GetProgram(), Book: m.GetBook(),
		TimeScale: int(m.GetTimeScale()), Problems: problem.Decode(m.GetProblems()), Medium: backend.Medium(m.GetMedium()),
	}
}

// InstructionsOf are instructions as they go over the wire.
func InstructionsOf(o backend.Instructions) *HeartbeatReply {
	m := &HeartbeatReply{
		Servers: ServersOf(o.Servers), Instructions: make([]*Instruction, len(o.Replicas)), WipeWithin: int64(o.WipeWithin),
		Metadata: ProgressOf(o.Metadata), Speed: string(o.Speed), Version: o.Version, Book: o.Book, GuardedUpTo: uint64(o.GuardedUpTo),
	}
	for i, r := range o.Replicas {
		m.Instructions[i] = &Instruction{
			Copyset: uint32(r.Copyset), Peers: each.ID[uint32](r.Peers), Founding: r.Founding, Rebuild: each.ID[uint32](r.Rebuild),
			Wipe: r.Wipe, Outdated: r.Outdated, Alone: r.Alone, Leader: uint32(r.Leader), Patient: r.Patient,
			RemovedTerm: r.RemovedAt.Term, RemovedIndex: r.RemovedAt.Index,
		}
	}
	return m
}

// ToBackend converts the instructions. ErrIO if one has no copyset or no peers, which would make a
// chunkserver delete its replica.
func (m *HeartbeatReply) ToBackend() (backend.Instructions, error) {
	servers, err := ServerInfos(m.GetServers())
	if err != nil {
		return backend.Instructions{}, err
	}
	o := backend.Instructions{
		Servers: servers, Replicas: make([]backend.Instruction, len(m.GetInstructions())), WipeWithin: time.Duration(m.GetWipeWithin()),
		Metadata: m.GetMetadata().ToBackend(), Speed: backend.Speed(m.GetSpeed()), Version: m.GetVersion(), Book: m.GetBook(),
		GuardedUpTo: backend.ChunkID(m.GetGuardedUpTo()),
	}
	for i, r := range m.GetInstructions() {
		if r.GetCopyset() == 0 || len(r.GetPeers()) == 0 && !r.GetWipe() { // a dissolved copyset has no peers
			return backend.Instructions{}, fmt.Errorf("%w: the MDS wants copyset %d to have %d peers", backend.ErrIO, r.GetCopyset(), len(r.GetPeers()))
		}
		o.Replicas[i] = backend.Instruction{
			Copyset: backend.CopysetID(r.GetCopyset()), Peers: each.ID[backend.ServerID](r.GetPeers()), Founding: r.GetFounding(),
			Rebuild: each.ID[backend.ServerID](r.GetRebuild()), Wipe: r.GetWipe(), Outdated: r.GetOutdated(), Alone: r.GetAlone(), Leader: backend.ServerID(r.GetLeader()), Patient: r.GetPatient(),
			RemovedAt: backend.LogPosition{Term: r.GetRemovedTerm(), Index: r.GetRemovedIndex()},
		}
	}
	return o, nil
}

// CopysetsOf are descriptions of copysets as they go over the wire.
func CopysetsOf(infos []backend.CopysetInfo) *CopysetList {
	m := &CopysetList{Copysets: make([]*CopysetDescription, len(infos))}
	for i, c := range infos {
		d := &CopysetDescription{
			Copyset: CopysetOf(c.Copyset), Leader: uint32(c.Leader), Term: c.Term, Applied: c.Applied,
			Replicas: make([]*ReplicaReport, len(c.Peers)), Chunks: c.Chunks, LeaderlessSinceNs: NsOf(c.LeaderlessSince),
			StalledGateway: c.StalledGateway, StalledSinceNs: NsOf(c.StalledSince), StalledRefusal: c.StalledRefusal,
			Leaving:   each.ID[uint32](c.Leaving),
			ReadyInNs: int64(c.ReadyIn), LeftBytes: c.LeftBytes, MoveReason: c.MoveReason, Pool: c.Pool,
		}
		for j, p := range c.Peers {
			d.Replicas[j] = ReplicaOf(c.Replicas[p])
		}
		m.Copysets[i] = d
	}
	return m
}

// ToBackend converts the descriptions. ErrIO if one is not valid.
func (m *CopysetList) ToBackend() ([]backend.CopysetInfo, error) {
	infos := make([]backend.CopysetInfo, len(m.GetCopysets()))
	for i, d := range m.GetCopysets() {
		c, err := d.GetCopyset().ToBackend()
		if err != nil {
			return nil, err
		}
		if len(d.GetReplicas()) != len(c.Peers) {
			return nil, fmt.Errorf("%w: the MDS answered with %d replicas of the %d peers of %s", backend.ErrIO, len(d.GetReplicas()), len(c.Peers), c.ID)
		}
		infos[i] = backend.CopysetInfo{
			Copyset: c, Leader: backend.ServerID(d.GetLeader()), Term: d.GetTerm(), Applied: d.GetApplied(),
			Replicas: make(map[backend.ServerID]backend.ReplicaStatus, len(c.Peers)), Chunks: d.GetChunks(), LeaderlessSince: TimeOf(d.GetLeaderlessSinceNs()),
			StalledGateway: d.GetStalledGateway(), StalledSince: TimeOf(d.GetStalledSinceNs()), StalledRefusal: d.GetStalledRefusal(),
			Leaving: each.ID[backend.ServerID](d.GetLeaving()),
			ReadyIn: time.Duration(d.GetReadyInNs()), LeftBytes: d.GetLeftBytes(), MoveReason: d.GetMoveReason(), Pool: d.GetPool(),
		}
		for j, p := range c.Peers {
			infos[i].Replicas[p] = d.GetReplicas()[j].ToBackend()
		}
	}
	return infos, nil
}

// ToBackend returns what the chunkserver would report to the MDS, not checked.
func (s *ServerStatus) ToBackend() backend.Report {
	r := (&HeartbeatRequest{
		Server: s.GetServer(), Uuid: s.GetUuid(), UsedBytes: s.GetUsedBytes(), FreeBytes: s.GetFreeBytes(),
		Trouble: s.GetTrouble(), Draining: s.GetDraining(), Replicas: s.GetReplicas(),
		Metadata: s.GetMetadata(), Problems: s.GetProblems(),
	}).ToBackend()
	r.Follows = s.GetFollows()
	return r
}

// RecoveryOf is a recovery as it goes over the wire.
func RecoveryOf(r backend.Recovery) *Recovery {
	return &Recovery{Survivor: uint32(r.Survivor), Lost: each.ID[uint32](r.Lost), Has: r.Has, Known: r.Known}
}

// ToBackend converts the recovery.
func (m *Recovery) ToBackend() backend.Recovery {
	return backend.Recovery{Survivor: backend.ServerID(m.GetSurvivor()), Lost: each.ID[backend.ServerID](m.GetLost()), Has: m.GetHas(), Known: m.GetKnown()}
}

// ExplanationOf is an explanation as it goes over the wire.
func ExplanationOf(e backend.Explanation) *Explanation {
	m := &Explanation{Plan: e.Plan}
	for _, v := range e.Servers {
		m.Servers = append(m.Servers, &Explanation_Verdict{Server: uint32(v.Server), Text: v.Text})
	}
	return m
}

// ToBackend converts the explanation.
func (m *Explanation) ToBackend() backend.Explanation {
	e := backend.Explanation{Plan: m.GetPlan()}
	for _, v := range m.GetServers() {
		e.Servers = append(e.Servers, backend.Verdict{Server: backend.ServerID(v.GetServer()), Text: v.GetText()})
	}
	return e
}

// LostOf are the chunkservers in a RepairLostReply.
func LostOf(ids []backend.ServerID) *RepairLostReply {
	return &RepairLostReply{Servers: each.ID[uint32](ids)}
}

// ToBackend converts the chunkservers.
func (m *RepairLostReply) ToBackend() []backend.ServerID {
	return each.ID[backend.ServerID](m.GetServers())
}

func lostRangesOf(all []backend.LostRange) (messages []*LostRange) {
	for _, l := range all {
		messages = append(messages, &LostRange{
			Volume: uint64(l.Volume), Chunk: uint64(l.Chunk), ChunkOffset: l.ChunkOff, Length: l.Len, Name: []byte(l.Name), VolumeOffset: l.VolumeOff,
		})
	}
	return messages
}

func lostRanges(messages []*LostRange) (all []backend.LostRange) {
	for _, m := range messages[:min(len(messages), backend.MaxLostRanges)] {
		all = append(all, backend.LostRange{
			Volume: backend.VolumeID(m.GetVolume()), Chunk: backend.ChunkID(m.GetChunk()), ChunkOff: m.GetChunkOffset(), Len: m.GetLength(),
			Name: string(m.GetName()), VolumeOff: m.GetVolumeOffset(),
		})
	}
	return all
}
