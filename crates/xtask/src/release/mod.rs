// SPDX-License-Identifier: Apache-2.0
//! `cargo xtask release`: an archive, a Debian package and an OCI image, in `target/artifacts/`.
//!
//! Owns: the names of these files, and the one tree (`bin/`, `share/`) that all three contain.
//! Must not know: how the broker is optimised (`dist.rs`), or how the files are tested (`deploy/`).

mod dependencies;
mod image;

use crate::files::{at, remove, write};
use crate::missing::SystemProgram;
use crate::toolchain::{self, Architecture, GLIBC_MINOR, Toolchain};
use crate::workspace::Workspace;
use crate::{arm, dist, process, site};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

pub const VERSION: &str = env!("CARGO_PKG_VERSION");
const USAGE: &str = "cargo xtask release [--target TARGET] [--tag TAG] [--programs DIR]";
const PROGRAMS: [&str; 2] = ["polylog", "polylog-sql"];
/// Each shell finds its script at this path below `/usr` and `/usr/local`.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "share/bash-completion/completions/polylog"),
    ("zsh", "share/zsh/site-functions/_polylog"),
    ("fish", "share/fish/vendor_completions.d/polylog.fish"),
];
/// The files of the repository that `share/doc/polylog/` gets.
const DOCUMENTS: [&str; 4] = ["README.md", "CHANGELOG.md", "SECURITY.md", "LICENSE"];
const TOOLS: [SystemProgram; 4] = [
    SystemProgram::new("readelf", "binutils"),
    SystemProgram::new("dpkg-deb", "dpkg"),
    SystemProgram::new("mmdebstrap", "mmdebstrap debian-archive-keyring"),
    SystemProgram::new("buildah", "buildah"),
];

/// The folder of a release's files, below the target directory.
const FOLDER: &str = "artifacts";
/// The files of [`Programs::Quick`] have the same names, and must never be published.
const QUICK_FOLDER: &str = "test-artifacts";

/// Where the programs of a release come from.
pub enum Programs {
    /// The build that users get.
    Optimised,
    /// A much shorter build against the same glibc, for tests of the packaging.
    Quick,
    /// A folder with both programs.
    Finished(PathBuf),
}

pub struct Artifacts {
    pub archive: PathBuf,
    pub package: PathBuf,
    /// Loads as `localhost/polylog`, with [`VERSION`] as its tag.
    pub image: PathBuf,
}

impl Artifacts {
    fn named(folder: &Path, architecture: Architecture) -> Artifacts {
        Artifacts {
            archive: folder.join(format!("{}-linux.tar.gz", stem(architecture))),
            package: folder.join(format!("polylog_{VERSION}_{}.deb", architecture.debian_name())),
            image: folder.join(format!("{}-image.tar", stem(architecture))),
        }
    }

    /// The finished files for this machine in `folder`.
    ///
    /// # Errors
    /// A file is missing.
    pub fn find(folder: &Path) -> Result<Artifacts, String> {
        let found = Artifacts::named(&folder.canonicalize().map_err(at(folder))?, Architecture::HOST);
        for file in [&found.archive, &found.package, &found.image] {
            fs::metadata(file).map_err(at(file))?;
        }
        Ok(found)
    }

    /// The files of the last build for this machine, whether that build was quick or not.
    ///
    /// # Errors
    /// No build has finished.
    pub fn latest(workspace: &Workspace) -> Result<Artifacts, String> {
        let [real, quick] = [FOLDER, QUICK_FOLDER].map(|folder| Artifacts::find(&workspace.target.join(folder)));
        let built_at = |found: &Result<Artifacts, _>| fs::metadata(&found.as_ref().ok()?.image).ok()?.modified().ok();
        if built_at(&quick) > built_at(&real) { quick } else { real }
    }
}

/// Runs the command. `--programs` packs two finished programs, and `--tag` demands that a git tag names this version.
///
/// # Errors
/// An argument is wrong, a tool is missing, or a build failed.
pub fn command(workspace: &Workspace, arguments: &[String]) -> Result<bool, String> {
    let mut architecture = Architecture::HOST;
    let mut programs = Programs::Optimised;
    for pair in arguments.chunks(2) {
        let [option, value] = pair else { return Err(USAGE.to_owned()) };
        match option.as_str() {
            "--target" => architecture = Architecture::of_target(value)?,
            "--programs" => programs = Programs::Finished(PathBuf::from(value)),
            "--tag" if value.strip_prefix('v') == Some(VERSION) => {}
            "--tag" => return Err(format!("the tag is {value}, but Cargo.toml asks for v{VERSION}")),
            _ => return Err(USAGE.to_owned()),
        }
    }
    build(workspace, architecture, programs).map(|_| true)
}

/// Builds a release.
///
/// # Errors
/// See [`command`].
pub fn build(workspace: &Workspace, architecture: Architecture, programs: Programs) -> Result<Artifacts, String> {
    // A missing tool or an unreachable mirror must show before the long build.
    for tool in TOOLS {
        tool.find(workspace)?;
    }
    let mut toolchain = Toolchain::find(workspace, architecture)?;
    let work = workspace.scratch.join(format!("release-{}", architecture.name()));
    remove(&work)?;
    let tree = work.join("usr");
    let broker = tree.join("bin/polylog");
    let launcher = if architecture == Architecture::HOST { broker.clone() } else { arm::emulate(workspace, &broker)? };
    add_documents(workspace, &tree)?;
    let list = dependencies::write_lists(workspace, architecture, &tree.join("share/doc/polylog"))?;
    image::add_base(workspace, architecture, &work)?;

    let folder = workspace.target.join(if matches!(programs, Programs::Quick) { QUICK_FOLDER } else { FOLDER });
    let is_built_here = !matches!(programs, Programs::Finished(_));
    if is_built_here {
        toolchain = toolchain.with_old_glibc(workspace)?;
    }
    let programs = match programs {
        Programs::Optimised => dist::build_both(workspace, &toolchain, false)?,
        Programs::Quick => dist::build_both_quickly(workspace, &toolchain)?,
        Programs::Finished(folder) => Some(folder),
    };
    let programs = programs.ok_or("the build failed")?;
    let glibc_minor = add_programs(&toolchain, &programs, &tree)?;
    if is_built_here && glibc_minor > GLIBC_MINOR {
        return Err(format!("the programs need glibc 2.{glibc_minor}, but a release runs with 2.{GLIBC_MINOR}"));
    }
    add_help(&launcher, &tree)?;
    // The builder's umask must not decide who can read an installed file.
    run(Command::new("chmod").args(["-R", "u=rwX,go=rX"]).arg(&tree))?;

    let artifacts = Artifacts::named(&folder, architecture);
    let stem = stem(architecture);
    write(&folder.join(format!("{stem}-dependencies.txt")), &list)?;
    let rename = format!("--transform=s,^usr,{stem}-linux,");
    run(tar(&artifacts.archive, &work).args([&rename, "usr"]))?;
    run(tar(&folder.join(format!("{stem}-unstripped.tar.gz")), &programs).arg("polylog"))?;
    pack_package(workspace, architecture, glibc_minor, &work, &artifacts.package)?;
    image::pack(workspace, architecture, &work, &artifacts.image)?;
    // The pattern includes an earlier run's files for the other architecture.
    let checksums = format!("sha256sum polylog[-_]{VERSION}[-_]* > SHA256SUMS");
    run(Command::new("sh").args(["-c", &checksums]).current_dir(&folder))?;

    for file in [&broker, &artifacts.archive, &artifacts.package, &artifacts.image] {
        println!("{:6.1} MB  {}", fs::metadata(file).map_err(at(file))?.len() as f64 / 1e6, file.display());
    }
    println!("The programs need glibc 2.{glibc_minor}. {} has the checksums.", folder.join("SHA256SUMS").display());
    Ok(artifacts)
}

fn stem(architecture: Architecture) -> String {
    format!("polylog-{VERSION}-{}", architecture.name())
}

fn add_documents(workspace: &Workspace, tree: &Path) -> Result<(), String> {
    for file in DOCUMENTS {
        write(&tree.join("share/doc/polylog").join(file), &workspace.read(file)?)?;
    }
    let is_for_users = |file: &str| !["deploy/debian/", "deploy/Containerfile"].iter().any(|own| file.starts_with(own));
    for file in workspace.files()?.iter().filter(|file| file.starts_with("deploy/") && is_for_users(file)) {
        write(&tree.join("share/polylog").join(file), &workspace.read(file)?)?;
    }
    run(Command::new("cp").arg("-R").arg(site::build(workspace)?).arg(tree.join("share/polylog/site")))
}

/// Copies the programs without their symbols, and returns the minor version of the glibc that they need.
fn add_programs(toolchain: &Toolchain, programs: &Path, tree: &Path) -> Result<u32, String> {
    let bin = tree.join("bin");
    fs::create_dir_all(&bin).map_err(at(&bin))?;
    PROGRAMS.iter().try_fold(0, |glibc_minor, name| {
        run(toolchain.strip().arg("-o").arg(bin.join(name)).arg(programs.join(name)))?;
        Ok(toolchain::glibc_needed_by(&bin.join(name))?.max(glibc_minor))
    })
}

/// Asks the packed broker itself for its completions and manual pages.
fn add_help(broker: &Path, tree: &Path) -> Result<(), String> {
    for (shell, file) in COMPLETIONS {
        write(&tree.join(file), &process::answer(Command::new(broker).args(["completions", shell]))?)?;
    }
    let manual = tree.join("share/man/man1");
    run(Command::new(broker).arg("manual").arg(&manual))?;
    run(Command::new("gzip").args(["--recursive", "--no-name", "--best"]).arg(&manual))
}

fn pack_package(
    workspace: &Workspace,
    architecture: Architecture,
    glibc_minor: u32,
    work: &Path,
    package: &Path,
) -> Result<(), String> {
    let root = work.join("package");
    let source = |name: &str| workspace.read(&format!("deploy/debian/{name}"));
    write(&root.join("lib/systemd/system/polylog.service"), &workspace.read("deploy/systemd/polylog.service")?)?;
    run(Command::new("cp").args(["-al", "usr", "package/"]).current_dir(work))?;
    write(&root.join("usr/share/doc/polylog/copyright"), &workspace.read("LICENSE")?)?;
    // Debian's zsh reads `site-functions` only below /usr/local.
    run(Command::new("mv").args(["site-functions", "vendor-completions"]).current_dir(root.join("usr/share/zsh")))?;
    let usage = process::answer(Command::new("du").args(["-sk", "--apparent-size"]).arg(&root))?;
    let control = source("control")?
        .replace("${Version}", VERSION)
        .replace("${Architecture}", architecture.debian_name())
        .replace("${Installed-Size}", usage.split_whitespace().next().unwrap_or_default())
        .replace("${glibc}", &format!("2.{glibc_minor}"));
    write(&root.join("DEBIAN/control"), &control)?;
    write(&root.join("DEBIAN/conffiles"), "/etc/polylog/environment\n")?;
    run(Command::new("sh").args(["-c", "find lib usr -type f -exec md5sum {} + > DEBIAN/md5sums"]).current_dir(&root))?;
    // The environment may get a password, and only systemd reads that file.
    let files = [
        ("DEBIAN", "postinst", 0o755),
        ("DEBIAN", "prerm", 0o755),
        ("DEBIAN", "postrm", 0o755),
        ("etc/polylog", "environment", 0o600),
    ];
    for (folder, name, _) in files {
        write(&root.join(folder).join(name), &source(name)?)?;
    }
    run(Command::new("chmod").args(["-R", "u=rwX,go=rX"]).arg(&root))?;
    for (folder, name, mode) in files {
        let file = root.join(folder).join(name);
        fs::set_permissions(&file, fs::Permissions::from_mode(mode)).map_err(at(&file))?;
    }
    // Ubuntu's default is zstd, which Debian 11 cannot unpack.
    run(Command::new("dpkg-deb").args(["--root-owner-group", "-Zxz", "-z2", "--build"]).arg(&root).arg(package))
}

/// A `tar` that writes `file`, compressed as its name says, from the paths in `folder` that the caller adds.
fn tar(file: &Path, folder: &Path) -> Command {
    let mut tar = Command::new("tar");
    tar.args(["--sort=name", "--owner=0", "--group=0", "--numeric-owner", "-caf"]).arg(file).arg("-C").arg(folder);
    tar
}

fn run(command: &mut Command) -> Result<(), String> {
    process::answer(command).map(drop)
}
