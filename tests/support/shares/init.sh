#!/bin/bash
# The first process of the guest that guest.py boots. It mounts each share twice, at /mnt/SHARE/a
# and /mnt/SHARE/b, with separate caches as on two nodes. The server's side is /srv/SHARE.
set -eu
if [[ $$ != 1 ]] || [[ -z ${VARIABLES-} ]]; then
  echo "this script replaces /etc, so only guest.py may start it" >&2
  exit 1
fi
. "$VARIABLES"
PATH=$PATH:$UNPACKED/sbin:$UNPACKED/bin:$UNPACKED/usr/sbin:$UNPACKED/usr/bin

# Azure Files recommends these options.
smb=user=root,pass=test,vers=3.0,dir_mode=0777,file_mode=0777,mfsymlinks,cache=strict,actimeo=30
declare -A mounts=(
  [nfs4]="mount.nfs 127.0.0.1:/nfs4 -o nosharecache,vers=4.1"
  [nfs3]="mount.nfs 127.0.0.1:/srv/nfs3 -o nosharecache,vers=3"
  [nolock]="mount.nfs 127.0.0.1:/srv/nolock -o nosharecache,vers=3,nolock"
  [smb]="mount.cifs //127.0.0.1/srv/smb -o nosharesock,$smb"
  [nobrl]="mount.cifs //127.0.0.1/srv/nobrl -o nosharesock,$smb,nobrl"
)

load_modules() {
  mkdir -p /run/lib /run/bin
  cp -rs "$UNPACKED/usr/lib/uml/modules" /run/lib
  (exec -a depmod kmod -b /run)
  (exec -a modprobe kmod -d /run -a overlay nfsd nfsv3 nfsv4 cifs nls_utf8 \
    aes ccm cmac ctr ecb gcm ghash-generic hmac md5 seqiv sha256 sha512)
}

prepare_system() {
  mount -t proc none /proc
  mount -t sysfs none /sys
  mkdir /dev/shm
  ln -s /proc/self/fd /dev/fd
  for folder in /dev/shm /mnt /run /var/{cache,lib,log}; do mount -t tmpfs none $folder; done
  mount -t hostfs none "$FOLDER" -o "$FOLDER"
  load_modules
  local lib=lib/x86_64-linux-gnu
  mount -t overlay none /usr/$lib -o "lowerdir=$UNPACKED/usr/$lib:$UNPACKED/$lib:/usr/$lib"
  mkdir /run/etc
  cp -a /etc/{passwd,group,nsswitch.conf,netconfig,ld.so.cache,alternatives} /run/etc
  cp "$UNPACKED"/etc/{services,protocols,rpc,mke2fs.conf} /run/etc
  mount --bind /run/etc /etc
  echo "127.0.0.1 localhost" > /etc/hosts
  hostname localhost
  ip link set lo up
  mkfs.ext4 -q -O ^has_journal /dev/ubda
  mount /dev/ubda /srv
  for share in "${!mounts[@]}" tmp; do mkdir -m 777 "/srv/$share"; done
}

serve_nfs() {
  mkdir -p /run/rpcbind /var/lib/nfs/{sm,sm.bak,v4recovery}
  touch /var/lib/nfs/{etab,rmtab}
  echo "_rpc:x:199:65534::/:/bin/false" >> /etc/passwd
  echo "/srv 127.0.0.1(rw,fsid=0,no_subtree_check,root_squash)" > /etc/exports
  # To the server, both mounts are one client, whose delegations it would not recall.
  echo 0 > /proc/sys/fs/leases-enable
  mount -t nfsd none /proc/fs/nfsd
  rpcbind
  rpc.statd --no-notify
  exportfs -a
  rpc.mountd
  rpc.nfsd 4
  # A new server refuses locks for 90 seconds, so that earlier clients can reclaim theirs.
  echo Y > /proc/fs/nfsd/v4_end_grace
  echo Y > /proc/fs/lockd/nlm_end_grace
}

serve_smb() {
  mkdir -p /run/samba /var/{lib/samba/private,log/samba,cache/samba}
  cat > /etc/smb.conf << END
[global]
load printers = no
# Like Windows and Azure Files, refuse to rename a folder in which a file is open.
strict rename = yes
[srv]
path = /srv
read only = no
END
  printf 'test\ntest\n' | smbpasswd -c /etc/smb.conf -s -a root
  smbd -s /etc/smb.conf
  timeout 60 bash -c 'until : < /dev/tcp/127.0.0.1/445; do sleep 0.3; done' 2> /dev/null
}

prepare_system
serve_nfs
serve_smb
for share in "${!mounts[@]}"; do
  read -r program source options <<< "${mounts[$share]}"
  for node in a b; do
    mkdir -p "/mnt/$share/$node"
    $program "$source" "/mnt/$share/$node" $options
  done
done

cd "$FOLDER"
export HOME=/srv/tmp TMPDIR=/srv/tmp OMP_NUM_THREADS=1 HF_HUB_OFFLINE=1
set +e
bash -c "$COMMAND" < /dev/null > stdout 2> stderr
echo $? > exit-code
sync -f .
echo o > /proc/sysrq-trigger
sleep 60 # the kernel panics if this process ends before the power is off
