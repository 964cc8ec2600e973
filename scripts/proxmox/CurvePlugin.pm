package PVE::Storage::Custom::CurvePlugin;

# A storage of Proxmox VE whose disks are the volumes in one directory of curve-nbd. It runs the program beside the
# node's gateway, and goes only by exit codes and JSON.
#
# Guests get block devices, and no NBD address. With an address, a QEMU of a machine type below 10.0 fails its requests
# when the gateway crashes, and no QEMU can grow a disk without losing its connection.

use v5.36;

use JSON qw(decode_json);
use List::Util qw(any first min);

use PVE::Storage;
use PVE::Storage::Plugin;
use PVE::Tools qw(run_command);

use base qw(PVE::Storage::Plugin);

use constant {
    NEWEST_API => 17,
    BASE_SNAPSHOT => '__base__',
    # Proxmox asks all storages for their status in one loop.
    STATUS_TIMEOUT => '--control-timeout=2s',
    # These are exit codes of curve-nbd.
    NOT_FOUND => 3,
    EXISTS => 5,
};

# A disk's name, such as vm-100-disk-0. It captures the id of the guest.
my $DISK = qr/(?:vm|base)-([1-9][0-9]*)-[\w.+-]+/a;

push @PVE::Storage::Plugin::SHARED_STORAGE, 'curve';

# Running the program

# Runs curve-nbd, and returns its exit code and its output. It dies with the program's message, unless the code is 0 or
# in the option "allow". The options "input" and "output" are file handles.
my sub run_curve ($arguments, %option) {
    my ($output, $message) = ('', '');
    my $code = run_command(
        ['curve-nbd', map { /\A(.*)\z/s } @$arguments], # No shell reads them, so they need not stay tainted.
        noerr => 1,
        errfunc => sub ($line) { $message .= "$line\n" },
        $option{input} ? (input => '<&' . fileno $option{input}) : (),
        $option{output} ? (output => '>&' . fileno $option{output}) : (outfunc => sub ($line) { $output .= "$line\n" }),
    );
    return ($code, $output) if any { $code == $_ } 0, @{ $option{allow} // [] };
    chomp $message;
    die(($message || "curve-nbd $arguments->[0] has ended with code $code: check that the package curve-nbd is installed") . "\n");
}

# Runs a command, and returns whether it has succeeded. It dies unless the exit code is 0 or allowed.
my sub change ($arguments, @allowed) {
    my ($code) = run_curve($arguments, allow => \@allowed);
    return $code == 0;
}

# Returns the result of a command, or undef for an allowed exit code.
my sub query ($arguments, @allowed) {
    my ($code, $output) = run_curve([@$arguments, '--output=json'], allow => \@allowed);
    my ($untainted) = $output =~ /\A(.*)\z/s;
    return $code == 0 ? decode_json($untainted) : undef;
}

# Names

my sub disk_of ($volname) {
    return (__PACKAGE__->parse_volname($volname))[1];
}

# Returns our name for a disk, or for its snapshot.
my sub volume_of ($scfg, $volname, $snapshot = undef) {
    return "$scfg->{'curve-directory'}/" . disk_of($volname) . (length $snapshot ? "\@$snapshot" : '');
}

my sub volume_exists ($volume) {
    return defined query(['volume', 'info', $volume], NOT_FOUND);
}

my sub creation_flags ($scfg) {
    return ($scfg->{'curve-pool'} ? "--pool=$scfg->{'curve-pool'}" : (), $scfg->{'curve-encrypt'} ? '--encrypt' : ());
}

# Unmaps a volume and its snapshots on this node. Proxmox leaves some of them mapped after use.
my sub unmap_all ($volume) {
    for my $device (query(['list-mapped'])->@*) {
        change(['unmap', '--missing-ok', $device->{device}]) if index("$device->{volume}\@", "$volume\@") == 0;
    }
    return;
}

# It succeeds too if an interrupted call has renamed the volume.
my sub rename_disk ($scfg, $volname, $disk) {
    my ($old, $new) = (volume_of($scfg, $volname), volume_of($scfg, $disk));
    return if !volume_exists($old) && volume_exists($new);
    unmap_all($old);
    change(['volume', 'rename', $old, $new]);
    return;
}

# Configuration

# Proxmox refuses a newer version than its own, and warns of an older one in every command.
sub api ($class) {
    return min(PVE::Storage::APIVER(), NEWEST_API);
}

sub type ($class) {
    return 'curve';
}

sub plugindata ($class) {
    return {
        content => [{ images => 1, rootdir => 1 }, { images => 1 }],
        format => [{ raw => 1 }, 'raw'],
        'sensitive-properties' => {},
    };
}

sub properties ($class) {
    return {
        'curve-directory' => {
            description => 'The directory of curve-nbd that has the disks. Give each storage its own.',
            type => 'string',
            pattern => '[A-Za-z0-9][A-Za-z0-9_-]*(?:/[A-Za-z0-9][A-Za-z0-9_-]*)*',
        },
        'curve-pool' => { description => 'The pool of curve-nbd for new disks.', type => 'string' },
        'curve-encrypt' => { description => 'Encrypt new disks.', type => 'boolean' },
    };
}

sub options ($class) {
    return {
        'curve-directory' => { fixed => 1 },
        map { $_ => { optional => 1 } } qw(curve-pool curve-encrypt nodes disable content bwlimit),
    };
}

# The storage

sub activate_storage ($class, $storeid, $scfg, @) {
    change(['volume', 'info', "$scfg->{'curve-directory'}/probe", STATUS_TIMEOUT], NOT_FOUND); # Only an MDS can answer this.
    return 1;
}

sub deactivate_storage ($class, @) {
    return 1;
}

sub status ($class, $storeid, $scfg, @) {
    my $space = query(['df', STATUS_TIMEOUT]);
    my $pool = $scfg->{'curve-pool'} // 'default';
    $space = first { $_->{name} eq $pool } ($space->{pools} // [])->@* if $space->{pools} || $pool ne 'default';
    die "curve-nbd has no pool $pool: set curve-pool to one that `curve-nbd df` lists\n" if !$space;
    my ($total, $used) = $space->@{qw(usable_bytes used_bytes)};
    return ($total, $total - min($used, $total), $used, 1);
}

# Disks

# Proxmox need not know the template of a linked clone, because the clone outlives it. So a flatten changes no name.
sub parse_volname ($class, $volname) {
    my ($disk, $guest) = $volname =~ /\A($DISK)\z/
        or die "'$volname' is no disk of a curve storage: write vm-ID-NAME, with letters, digits and . + _ - in NAME\n";
    return ('images', $disk, $guest, undef, undef, scalar($disk =~ /\Abase-/), 'raw');
}

sub list_images ($class, $storeid, $scfg, $vmid = undef, $wanted = undef, @) {
    my $directory = $scfg->{'curve-directory'};
    my @images;
    for my $volume ((query(['volume', 'list', $directory], NOT_FOUND) // [])->@*) {
        my ($disk, $guest) = $volume->{name} =~ m{\A\Q$directory\E/($DISK)\z} or next;
        my $volid = "$storeid:$disk";
        my $is_wanted = $wanted ? any { $_ eq $volid } @$wanted : !defined $vmid || $guest eq $vmid;
        push @images, { volid => $volid, vmid => $guest, format => 'raw', size => $volume->{size_bytes} } if $is_wanted;
    }
    return \@images;
}

sub alloc_image ($class, $storeid, $scfg, $vmid, $format, $name, $kib, @) {
    die "a curve storage has only raw disks: choose the format raw, not $format\n" if $format ne 'raw';
    $name ||= $class->find_free_diskname($storeid, $scfg, $vmid);
    die "'$name' is no name for a disk of the guest $vmid: begin it with vm-$vmid-\n" if index($name, "vm-$vmid-") != 0;
    change(['volume', 'create', volume_of($scfg, $name), "--size=${kib}K", creation_flags($scfg)]);
    return $name;
}

# The disk goes to the recycle bin. Proxmox would run a result as code.
sub free_image ($class, $storeid, $scfg, $volname, @) {
    unmap_all(volume_of($scfg, $volname));
    change(['volume', 'rm', '--yes', volume_of($scfg, $volname)], NOT_FOUND);
    return;
}

sub volume_size_info ($class, $scfg, $storeid, $volname, @) {
    my $volume = volume_of($scfg, $volname);
    my $size = query(['volume', 'info', $volume])->{size_bytes};
    return $size if !wantarray;
    return ($size, 'raw', query(['volume', 'du', $volume])->{allocated_bytes}, undef);
}

# The disk may be larger already, because a rollback keeps the size while Proxmox notes the old one. The command returns
# when the device has grown.
sub volume_resize ($class, $scfg, $storeid, $volname, $size, $running = undef, $snapshot = undef, @) {
    die "a snapshot cannot be resized: resize its disk\n" if length $snapshot;
    my $volume = volume_of($scfg, $volname);
    change(['volume', 'resize', $volume, "--size=${size}B"]) if $size >= query(['volume', 'info', $volume])->{size_bytes};
    return;
}

sub rename_volume ($class, $scfg, $storeid, $volname, $vmid, $disk = undef, @) {
    $disk ||= $class->find_free_diskname($storeid, $scfg, $vmid);
    rename_disk($scfg, $volname, $disk);
    return "$storeid:$disk";
}

sub volume_has_feature ($class, $scfg, $feature, $storeid, $volname, $snapshot = undef, @) {
    my %features = (
        snapshot => [qw(snapshot clone copy)],
        template => [qw(clone copy sparseinit)],
        disk => [qw(snapshot template copy sparseinit rename)],
    );
    my $kind = length $snapshot ? 'snapshot' : ($class->parse_volname($volname))[5] ? 'template' : 'disk';
    return any { $_ eq $feature } $features{$kind}->@*;
}

# Devices

sub path ($class, $scfg, $volname, $storeid = undef, $snapshot = undef, @) {
    my ($type, undef, $guest) = $class->parse_volname($volname);
    my $path = '/dev/curve/' . volume_of($scfg, $volname, $snapshot);
    return wantarray ? ($path, $guest, $type) : $path;
}

# During a migration, two nodes have a device of the disk. With --standby, the first write on the second takes it over.
sub map_volume ($class, $storeid, $scfg, $volname, $snapshot = undef, @) {
    my $volume = volume_of($scfg, $volname, $snapshot);
    my $device = first { $_->{volume} eq $volume } query(['list-mapped'])->@*;
    if ($device && $device->{state} eq 'moved') { # Another node has written since, so this device fails all requests.
        change(['unmap', '--missing-ok', $device->{device}]);
        undef $device;
    }
    my @flags = length $snapshot || ($class->parse_volname($volname))[5] ? qw(--read-only --guest) : '--standby';
    change(['map', '--no-start', @flags, $volume], EXISTS) if !$device;
    my $path = $class->path($scfg, $volname, $storeid, $snapshot);
    run_command([qw(udevadm settle --timeout=30)], noerr => 1) if !$device;
    die "$volume is mapped, but $path is missing: install the udev rules of the package curve-nbd\n" if !-b $path;
    return $path;
}

sub unmap_volume ($class, $storeid, $scfg, $volname, $snapshot = undef, @) {
    change(['unmap', '--missing-ok', volume_of($scfg, $volname, $snapshot)]);
    return 1;
}

sub activate_volume ($class, $storeid, $scfg, $volname, $snapshot = undef, @) {
    $class->map_volume($storeid, $scfg, $volname, $snapshot);
    return 1;
}

sub deactivate_volume ($class, $storeid, $scfg, $volname, $snapshot = undef, @) {
    return $class->unmap_volume($storeid, $scfg, $volname, $snapshot);
}

# Snapshots, templates and linked clones

# The snapshot of an interrupted call counts only if the disk has not changed since.
sub volume_snapshot ($class, $scfg, $storeid, $volname, $name, @) {
    my $snapshot = volume_of($scfg, $volname, $name);
    return if change(['volume', 'snapshot', 'create', $snapshot], EXISTS);
    return if !query(['volume', 'snapshot', 'diff', $snapshot])->{changed_bytes};
    die "the snapshot $snapshot exists, with older data: choose another name, or remove it with `curve-nbd volume snapshot rm`\n";
}

# Proxmox asks this for all disks of a guest before it stops the guest and rolls back the first one.
sub volume_rollback_is_possible ($class, $scfg, $storeid, $volname, $name, @) {
    my $volume = volume_of($scfg, $volname);
    query(['volume', 'info', volume_of($scfg, $volname, $name)]);
    my $devices_here = grep { $_->{volume} eq $volume && $_->{state} ne 'moved' } query(['list-mapped'])->@*;
    my $clients = grep { $_->{volume} eq $volume && $_->{state} !~ /\A(?:outdated|ended)\z/ } query(['volume', 'clients', $volume])->@*;
    die "$volume has clients besides this node's device: end those that `curve-nbd volume clients $volume` lists\n" if $clients > $devices_here;
    return 1;
}

sub volume_snapshot_rollback ($class, $scfg, $storeid, $volname, $name, @) {
    $class->unmap_volume($storeid, $scfg, $volname);
    change(['volume', 'snapshot', 'rollback', '--yes', '--discard', volume_of($scfg, $volname, $name)]);
    return;
}

sub volume_snapshot_delete ($class, $scfg, $storeid, $volname, $name, @) {
    $class->unmap_volume($storeid, $scfg, $volname, $name);
    change(['volume', 'snapshot', 'rm', '--yes', volume_of($scfg, $volname, $name)], NOT_FOUND);
    return;
}

# The node caches the file system of a container.
sub volume_snapshot_needs_fsfreeze ($class, @) {
    return 1;
}

sub create_base ($class, $storeid, $scfg, $volname, @) {
    my $template = disk_of($volname);
    $template =~ s/\Avm-/base-/ or die "$volname is a template already\n";
    if (volume_exists(volume_of($scfg, $volname))) { # The rename comes last, so that a failure leaves the name that Proxmox knows.
        unmap_all(volume_of($scfg, $volname));
        $class->volume_snapshot($scfg, $storeid, $volname, BASE_SNAPSHOT);
    }
    rename_disk($scfg, $volname, $template);
    return $template;
}

sub clone_image ($class, $scfg, $storeid, $volname, $vmid, $snapshot = undef, @) {
    my $source = volume_of($scfg, $volname, length $snapshot ? $snapshot : BASE_SNAPSHOT);
    if (!length $snapshot) {
        die "a linked clone needs a template or a snapshot: make one of $volname first\n" if !($class->parse_volname($volname))[5];
        change(['volume', 'snapshot', 'create', $source], EXISTS); # An imported or restored template has none yet.
    }
    my $disk = $class->find_free_diskname($storeid, $scfg, $vmid);
    change(['volume', 'clone', $source, volume_of($scfg, $disk)]);
    return $disk;
}

# Moving disks in and out. A stream of the format raw+size has the size in its first 8 bytes.

sub volume_import_formats ($class, $scfg, $storeid, $volname, $snapshot = undef, $since = undef, $with_snapshots = undef, @) {
    return defined $since || $with_snapshots ? () : 'raw+size';
}

sub volume_export_formats ($class, @arguments) {
    return $class->volume_import_formats(@arguments);
}

my sub check_stream ($format, $since, $with_snapshots) {
    return if $format eq 'raw+size' && !defined $since && !$with_snapshots;
    die "a curve storage moves only whole disks without snapshots: use the format raw+size\n";
}

sub volume_export ($class, $scfg, $storeid, $stream, $volname, $format, $snapshot = undef, $since = undef, $with_snapshots = undef, @) {
    check_stream($format, $since, $with_snapshots);
    my $volume = volume_of($scfg, $volname, $snapshot);
    PVE::Storage::Plugin::write_common_header($stream, query(['volume', 'info', $volume])->{size_bytes});
    run_curve(['volume', 'export', $volume, '-'], output => $stream);
    return;
}

# The disk gets its name only when all of it has arrived.
sub volume_import ($class, $scfg, $storeid, $stream, $volname, $format, $snapshot = undef, $since = undef, $with_snapshots = undef, $may_rename = undef, @) {
    check_stream($format, $since, $with_snapshots);
    my ($disk, $vmid, $is_template) = ($class->parse_volname($volname))[1, 2, 5];
    my $partial = "$scfg->{'curve-directory'}/incoming-$disk";
    if (volume_exists(volume_of($scfg, $disk))) {
        die "the disk $disk exists: remove it, or import under another name\n" if !$may_rename || $is_template;
        $disk = $class->find_free_diskname($storeid, $scfg, $vmid);
    }
    my @remove_partial = (['volume', 'rm', '--yes', '--purge', $partial], NOT_FOUND);
    change(@remove_partial);
    my $size = PVE::Storage::Plugin::read_common_header($stream);
    run_curve(['volume', 'import', '-', $partial, '--format=raw', '--block-size=512', creation_flags($scfg)], input => $stream);
    my $received = query(['volume', 'info', $partial])->{size_bytes};
    if ($received < $size) {
        change(@remove_partial);
        die "the stream has ended after $received of $size bytes: repeat the transfer\n";
    }
    change(['volume', 'rename', $partial, volume_of($scfg, $disk)]);
    return "$storeid:$disk";
}

1;
