//! Plots in SVG: lines on logarithmic axes, and the bars that compare the clients.

use std::path::Path;

use plotters::prelude::*;

use super::parts::clients;
use super::results::{OURS, Plot, Row};
use super::spread::short;
use crate::load::Failure;

/// How far the axis goes beyond the dearest point, so that the legend has room above the lines.
const HEADROOM: f64 = 8.0;

/// The file of the chart of all clients.
pub(super) const BARS: &str = "clients.svg";

/// Writes each plot into the file it names.
pub(super) fn draw(directory: &Path, plots: &[Plot]) -> Result<(), Failure> {
    for plot in plots {
        draw_one(&directory.join(&plot.file), plot)?;
    }
    Ok(())
}

fn draw_one(file: &Path, plot: &Plot) -> Result<(), Failure> {
    let points = || plot.lines.iter().flat_map(|line| &line.points);
    let [min_x, min_y] =
        [0, 1].map(|axis| points().fold(f64::MAX, |min, point| min.min([point.0, point.1][axis])));
    let [max_x, max_y] =
        [0, 1].map(|axis| points().fold(f64::MIN, |max, point| max.max([point.0, point.1][axis])));
    let area = SVGBackend::new(file, (760, 440)).into_drawing_area();
    area.fill(&WHITE)?;
    let mut chart = ChartBuilder::on(&area)
        .caption(&plot.title, ("sans-serif", 18))
        .margin(12)
        .x_label_area_size(40)
        .y_label_area_size(70)
        .build_cartesian_2d(
            (min_x..max_x * 1.1).log_scale(),
            (min_y * 0.7..max_y * HEADROOM).log_scale(),
        )?;
    chart
        .configure_mesh()
        .x_desc(&plot.x)
        .y_desc(&plot.y)
        .x_label_formatter(&|x| format!("{x:.0}"))
        .y_label_formatter(&|y| format!("{y:.0}"))
        .light_line_style(WHITE)
        .draw()?;
    for (number, line) in plot.lines.iter().enumerate() {
        let color = Palette99::pick(number).to_rgba();
        let points = line.points.iter().copied();
        chart
            .draw_series(LineSeries::new(points, color.stroke_width(2)).point_size(3))?
            .label(&line.name)
            .legend(move |(x, y)| PathElement::new([(x, y), (x + 16, y)], color.stroke_width(2)));
    }
    chart
        .configure_series_labels()
        .position(SeriesLabelPosition::UpperLeft)
        .border_style(BLACK)
        .background_style(WHITE)
        .draw()?;
    area.present()?;
    Ok(())
}

/// Draws a panel for each work, with a bar for the CPU time of each client. Each panel has its own scale from 0.
pub(super) fn draw_bars(file: &Path, rows: &[Row]) -> Result<(), Failure> {
    const PANEL: (u32, u32) = (480, 141);
    const LONGEST_BAR: f64 = 320.0;
    let works: Vec<&[Row]> = Row::by_work(rows).collect();
    let lines: usize = works.len().div_ceil(2);
    let size = (2 * PANEL.0, 40 + lines as u32 * PANEL.1);
    let area = SVGBackend::new(file, size).into_drawing_area();
    area.fill(&WHITE)?;
    let title: &str = "CPU time for one message in µs (shorter is better)";
    let panels = area
        .titled(title, ("sans-serif", 22))?
        .split_evenly((lines, 2));
    let font: TextStyle<'_> = ("sans-serif", 15).into();
    for (panel, rows) in panels.iter().zip(works) {
        let time = |name: &str| Some(rows.iter().find(|it| it.client == name)?.cpu_ns?.median);
        let longest: f64 = clients().filter_map(time).fold(0.0, f64::max);
        panel.draw_text(&rows[0].work.replace('`', ""), &font, (12, 10))?;
        for (name, y) in clients().zip((32..).step_by(17)) {
            panel.draw_text(name, &font, (24, y))?;
            let Some(time) = time(name) else {
                let why = match rows.iter().any(|row| row.client == name) {
                    true => "finished no round",
                    false => "not measured",
                };
                panel.draw_text(why, &font, (106, y))?;
                continue;
            };
            let end: i32 = 106 + (LONGEST_BAR * time / longest) as i32;
            let color: RGBColor = match name == OURS {
                true => RGBColor(214, 96, 16),
                false => RGBColor(140, 152, 166),
            };
            panel.draw(&Rectangle::new(
                [(106, y - 1), (end, y + 12)],
                color.filled(),
            ))?;
            panel.draw_text(&short(time / 1e3), &font, (end + 6, y))?;
        }
    }
    area.present()?;
    Ok(())
}
