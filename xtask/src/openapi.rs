//! Checks the queue API against its OpenAPI document with Schemathesis, on a temporary loopback server.

use crate::interop::{install_python, target};
use crate::process::root;
use anyhow::{Result, ensure};
use std::path::Path;
use std::process::{Child, Command, Stdio};

pub fn check() -> Result<()> {
    let (environment, scratch) = (target().join("openapi-venv"), target().join("openapi"));
    install_python(&root().join("interop/openapi/requirements.txt"), &environment)?;
    drop(std::fs::remove_dir_all(&scratch));
    std::fs::create_dir(&scratch)?;
    let mut server =
        highwater("serve --listen 127.0.0.1:0 --data").arg(scratch.join("data")).stderr(Stdio::piped()).spawn()?;
    let result = run(&mut server, &environment, &scratch);
    server.kill()?;
    server.wait()?;
    result
}

fn highwater(words: &str) -> Command {
    let mut command = Command::new(target().join("debug/highwater"));
    command.env_clear().args(words.split(' '));
    command
}

fn run(server: &mut Child, environment: &Path, scratch: &Path) -> Result<()> {
    let url = crate::packages::served_url(server)?;
    let cli = |words| {
        let ran = highwater(words).env("HIGHWATER_URL", &url).output()?;
        ensure!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
        Ok(String::from_utf8(ran.stdout)?)
    };
    cli("queue create jobs --dedup-window-seconds 60")?;
    cli("queue create spare")?;
    let status = Command::new(environment.join("bin/schemathesis"))
        .current_dir(scratch)
        .env("HIGHWATER_TOKEN", cli("key create --scopes admin")?.trim())
        .env("no_proxy", "127.0.0.1")
        .arg("--config-file")
        .arg(root().join("interop/openapi/schemathesis.toml"))
        .args(["run", &format!("{url}/openapi.json")])
        .status()?;
    ensure!(status.success(), "Schemathesis ended with {status}");
    Ok(())
}
